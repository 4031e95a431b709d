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

// The replication service runs on a mailbox server, which isn't necessarily a
// cluster member, so it fetches roles and sends reports through the admin API.
// The API deals in a database and its named copies, whereas the scheduler deals
// in a local server and a peer. This file translates between the two.

// RemoteBoundary implements [Boundary] using the cluster's admin API. Each
// request times out after 15 seconds. It is safe for concurrent use.
type RemoteBoundary struct {
	Database       string // if empty, the cluster isn't used: this server is always active and nothing is reported
	Copy, PeerCopy string // database copy names of this server and its peer
	IsSingleRound  bool   // the service exits after one round, so it can't prepare a switchover
	// NewClient returns an API client, first renewing the client certificate if
	// necessary.
	NewClient func(context.Context) (*api.Client, error)

	mu        sync.Mutex
	client    *api.Client // closed and reset to nil after an error, so that the next request tries all members
	createdAt time.Time
}

// Roles implements [Boundary]. It translates the name of the active copy to a
// [Role]. The result is meaningless if there's an error.
func (b *RemoteBoundary) Roles(ctx context.Context) (Roles, error) {
	if b.Database == "" {
		return Roles{Activation: 1, Active: LocalActive}, nil
	}

	var resp api.Roles
	err := b.call(ctx, "roles", nil, &resp)
	roles := Roles{Activation: resp.Activation, Active: NeitherActive, IsPaused: resp.IsPaused, FinalPhaseDeadline: resp.Switchover}
	roles.CatchUpDeadline, roles.LogTime = resp.CatchUp, resp.LogTime
	switch resp.Active {
	case b.Copy:
		roles.Active = LocalActive
	case b.PeerCopy:
		roles.Active = PeerActive
	}
	return roles, err
}

// Report implements [Boundary]. It converts r to a report about the passive
// server's database copy, and sends that to the cluster.
func (b *RemoteBoundary) Report(ctx context.Context, r Result) error {
	if b.Database == "" {
		return nil
	}

	report := api.CopyReport{Copy: b.PeerCopy, From: b.Copy}
	if r.IsPeerActive {
		report.Copy, report.From = report.From, report.Copy
	}
	// We report that a phase of one is complete by repeating the deadline that
	// the cluster set for it.
	report.RunState = api.RunState{
		Damage:             apiDamage[r.Damage],
		Seeded:             r.IsSeeded,
		SupportsSwitchover: !b.IsSingleRound,
		Switchover:         r.FinalPhaseDeadline,
		CatchUp:            r.CatchUpDeadline,

		StaleSubscriptions: r.StaleSubscriptions,
		WipedMailboxes:     r.WipedMailboxes,
		NeedsRestart:       r.NeedsRestart,
	}
	// Compared lists the mailboxes that were found identical on both servers,
	// and when, so that a switchover needn't resubmit their older mail. The
	// cluster needs Naming to work out which mailbox an address belongs to.
	if len(r.Compared) > 0 {
		report.Compared = &api.Compared{Mailboxes: r.Compared, Naming: r.Naming}
	}
	if report.SupportsSwitchover { // only report the sync backlog if this service will keep running to work through it
		report.Waiting, report.Seeding = r.Waiting, r.Seeding
	}

	// An Emptied server must not get a data-through time, because that would claim
	// that it has all older mail, and a failover would resubmit only what came
	// after. A RolledBack server can have one, since r.Through covers only its
	// healthy mailboxes.
	if !r.Through.IsZero() && r.Damage != replication.Emptied {
		report.DataThrough = api.MomentAt(mail.At(r.Through))
		addExceptions(&report, r)
	}
	report.Quarantine = quarantineReport(r.Quarantined)
	// If the round failed or we know of no mailboxes, omit Unreplicated so that
	// the cluster keeps its previous lists, and its count of wiped mailboxes.
	if r.Err == nil && r.Mailboxes > 0 {
		for s, name := range [2]string{local: b.Copy, peer: b.PeerCopy} {
			users := r.Unreplicated[s]
			report.Unreplicated = append(report.Unreplicated, api.Unreplicated{Copy: name, Count: len(users), Named: users}.Shorten())
		}
	}

	// If the whole round failed, report it as a failure of every mailbox.
	if r.Err != nil {
		r.Failed = []Failure{{Mailbox: api.AllMailboxes, Err: r.Err}}
	}
	// Limit the request size by sending at most 1,000 failures, with 300
	// characters of each error. The cluster counts this list, so its count is
	// capped too.
	for _, f := range r.Failed[:min(len(r.Failed), 1000)] {
		report.Failed = append(report.Failed, api.FailedMailbox{Mailbox: f.Mailbox, Error: fmt.Sprintf("%.300s", f.Err)})
	}
	return b.call(ctx, "report", report, new(api.Change))
}

// quarantineReport converts a list with one entry per mailbox that has
// quarantined mail to its API form, which counts those mailboxes and names the
// first few. It returns nil if there are none.
func quarantineReport(all []QuarantinedMail) *api.Quarantine {
	quarantine := &api.Quarantine{Count: len(all)}
	for _, d := range all {
		quarantine.Named = append(quarantine.Named, api.QuarantinedMail(d))
	}
	return quarantine.Shorten()
}

// addExceptions adds r's exceptions to report. A failover has to resubmit older
// mail for those. The report also identifies the healthy mailboxes, which
// already have that mail and can be skipped.
func addExceptions(report *api.CopyReport, r Result) {
	if len(r.Exceptions) == 0 {
		return
	}

	// All exceptions are counted, but only the first few are named. Earliest is
	// the time up to which all of them are in sync. A zero time means unknown,
	// so a single unknown time makes Earliest unknown too.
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
		if len(x.Named) < api.MaxNamed {
			x.Named = append(x.Named, named)
		}
	}
	report.Exceptions = x
	// Truncating the list is safe, because an unlisted mailbox just has the
	// older mail resubmitted too.
	report.Healthy = api.NewNameSet(r.Healthy[:min(len(r.Healthy), api.MaxHealthy)]...)
}

// call sends a request to one of the database's API routes. It uses POST if
// body is non-nil, and GET otherwise. The client is replaced hourly to give
// NewClient a chance to renew the certificate.
func (b *RemoteBoundary) call(ctx context.Context, route string, body, resp any) (err error) {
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
		err = b.client.Get(ctx, path, nil, resp)
	} else {
		err = b.client.Post(ctx, path, nil, body, resp)
	}

	if err != nil || time.Since(b.createdAt) > time.Hour {
		b.client.Close()
		b.client = nil
	}
	return err
}

var apiDamage = map[replication.Damage]api.Damage{
	replication.RolledBack: api.RolledBack,
	replication.Emptied:    api.Emptied,
}
