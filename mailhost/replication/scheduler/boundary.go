package scheduler

import (
	"context"
	"fmt"
	"net/url"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// The service runs on a mailbox server, which need not be a member. So it asks for the roles and sends its reports through
// the API. This file translates between the two servers of the pair and the copies of a database.
//
// The boundary is the cluster of members. It calls the mailboxes of a site a database, and each server that has them a copy.

// RemoteBoundary implements Boundary with requests to the members. It is safe for concurrent use.
type RemoteBoundary struct {
	Database       string // empty: this server is always the active one, and nothing is reported
	Copy, PeerCopy string // the names of this server and of the other one in the database
	IsSingleRound  bool   // the service ends after one round, so it cannot prepare a switchover
	// NewClient returns a client of the API, and renews its certificate if that is due.
	NewClient func(context.Context) (*api.Client, error)

	mu        sync.Mutex
	client    *api.Client // nil after an error, so that the next request tries all members
	createdAt time.Time
}

// Roles implements Boundary.
func (b *RemoteBoundary) Roles(ctx context.Context) (Roles, error) {
	if b.Database == "" {
		return Roles{Activation: 1, Active: LocalActive}, nil
	}

	var reply api.Roles
	err := b.ask(ctx, "roles", nil, &reply)
	roles := Roles{Activation: reply.Activation, Active: ThirdActive, Switchover: reply.Switchover}
	roles.CatchUp, roles.LogTime = reply.CatchUp, reply.LogTime
	switch reply.Active {
	case b.Copy:
		roles.Active = LocalActive
	case b.PeerCopy:
		roles.Active = PeerActive
	}
	return roles, err
}

// Report implements Boundary.
func (b *RemoteBoundary) Report(ctx context.Context, r Result) error {
	if b.Database == "" {
		return nil
	}

	report := api.CopyReport{Copy: b.PeerCopy, From: b.Copy}
	if r.IsPeerActive {
		report.Copy, report.From = report.From, report.Copy
	}
	report.RunState = api.RunState{
		Damage:     map[replication.Damage]api.Damage{replication.RolledBack: api.RolledBack, replication.Emptied: api.Emptied}[r.Damage],
		Seeded:     r.IsSeeded,
		Prepares:   !b.IsSingleRound,
		Switchover: r.Switchover,
		CatchUp:    r.CatchUp,

		StaleSubscriptions: r.StaleSubscriptions,
	}
	if len(r.Compared) > 0 {
		report.Compared = &api.Compared{Mailboxes: r.Compared, Naming: r.Naming}
	}
	if report.Prepares { // a single round leaves no mailbox waiting
		report.Waiting, report.Seeding = r.Waiting, r.Seeding
	}

	// After a failover, only mail that is later than this time is sent again. So an emptied server must not report a time.
	if !r.Through.IsZero() && r.Damage != replication.Emptied {
		report.DataThrough = api.MomentAt(mail.At(r.Through))
		addExceptions(&report, r)
	}
	report.Quarantine = describeQuarantine(r.Quarantined)
	if r.Err == nil && r.Mailboxes > 0 { // otherwise the boundary keeps what the last whole round has found
		for s, name := range [2]string{local: b.Copy, peer: b.PeerCopy} {
			users := r.Unreplicated[s]
			report.Unreplicated = append(report.Unreplicated, api.Unreplicated{Copy: name, Count: len(users), Named: users}.Shorten())
		}
	}

	// A round that has failed as a whole counts as a failure of all mailboxes.
	if r.Err != nil {
		r.Failed = []Failure{{Mailbox: api.AllMailboxes, Err: r.Err}}
	}
	for _, f := range r.Failed[:min(len(r.Failed), 1000)] { // limits the size of the request
		report.Failed = append(report.Failed, api.FailedMailbox{Mailbox: f.Mailbox, Error: fmt.Sprintf("%.300s", f.Err)})
	}
	return b.ask(ctx, "report", report, new(api.Change))
}

// describeQuarantine lists, for a report, the mailboxes whose vanished mail is quarantined until an administrator decides. It returns
// nil if there are none.
func describeQuarantine(all []QuarantinedMail) *api.Quarantine {
	described := &api.Quarantine{Count: len(all)}
	for _, d := range all {
		described.Named = append(described.Named, api.QuarantinedMail(d))
	}
	return described.Shorten()
}

// addExceptions adds the exceptions of a result to its report: the mailboxes that are not complete up to r.Through. It also adds the
// healthy mailboxes, so that a failover need not send them the older mail that the exceptions lack.
func addExceptions(report *api.CopyReport, r Result) {
	if len(r.Exceptions) == 0 {
		return
	}

	x := &api.Exceptions{Count: len(r.Exceptions), Earliest: mail.At(r.Through), Naming: r.Naming}
	for _, e := range r.Exceptions {
		named := api.Exception{Mailbox: e.Mailbox, Disabled: e.IsDisabled}
		if !e.Through.IsZero() {
			named.Through = mail.At(e.Through)
		}
		x.Earliest = min(x.Earliest, named.Through)
		if e.IsDisabled {
			x.Disabled++
		}
		if len(x.Named) < api.NamedMax {
			x.Named = append(x.Named, named)
		}
	}
	report.Exceptions = x
	report.Healthy = api.NewNameSet(r.Healthy[:min(len(r.Healthy), api.HealthyMax)]...)
}

// ask sends a request about the database, as a POST if it has a body. It creates a new client each hour, because NewClient
// renews the certificate.
func (b *RemoteBoundary) ask(ctx context.Context, route string, body, reply any) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()

	if b.client == nil {
		if b.client, err = b.NewClient(ctx); err != nil {
			return err
		}
		b.createdAt = time.Now()
	}

	path := "/v1/databases/" + url.PathEscape(b.Database) + "/" + route
	if body == nil {
		err = b.client.Get(ctx, path, nil, reply)
	} else {
		err = b.client.Post(ctx, path, nil, body, reply)
	}

	if err != nil || time.Since(b.createdAt) > time.Hour {
		b.client.Close()
		b.client = nil
	}
	return err
}
