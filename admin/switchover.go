package admin

import (
	"context"
	"net/http"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A switchover is a planned activation while the active copy still runs. The Safety Net can only send received mail
// again, so users would miss their last flags, moves and sent mail. If the service of a Dovecot pair replicates the
// two copies, a switchover therefore waits for it:
//
//  1. The database gets a deadline, which the service sees when it asks for the roles.
//  2. The service keeps users out of the active copy, ends their sessions, synchronizes, and reports with that deadline.
//  3. If no mailbox has failed, the other copy is activated. Otherwise the deadline is removed, and users return.
//
// If this member dies meanwhile, the deadline passes, and users return as well.

// switchoverTime limits how long users are kept out.
const switchoverTime = 2 * time.Minute

// prepareSwitchover returns nil as soon as a command may be proposed. It waits only if the command is a switchover
// between two partners, and is not forced.
func (s *Server) prepareSwitchover(ctx context.Context, body any, isForced bool) error {
	activate, isActivation := body.(command.Activate)
	if !isActivation || isForced {
		return nil
	}
	v, _ := s.openView()
	d, _ := v.Database(activate.Database)
	isNeeded := d.ArePartners(activate.From, activate.Copy) && isKnownHealthy(v, d, activate.From)
	v.Close()
	if !isNeeded {
		return nil
	}
	change := command.DatabaseChange{Op: ops.Switchover, Name: d.Name, Wait: mail.Duration(switchoverTime.Milliseconds())}
	if _, err := s.propose(ctx, command.KindDatabase, change); err != nil {
		return err
	}
	fault := s.awaitLastRun(ctx, activate)
	if fault == "" {
		return nil
	}
	change.Wait = 0
	_, _ = s.propose(context.WithoutCancel(ctx), command.KindDatabase, change) // if this fails, the deadline passes
	problem := api.Conflictf("the users of %s stay on copy %s, because %s; "+
		"to switch without their last changes, add --force", d.Name, activate.From, fault)
	problem.Forceable = true
	return problem
}

// awaitLastRun waits for the report that answers a switchover. It returns why users would miss something on the new
// copy, or "". It also returns "" after another activation, which makes the state machine refuse this one.
func (s *Server) awaitLastRun(ctx context.Context, activate command.Activate) (fault string) {
	const margin = 5 * time.Second // the activation must come before users return
	ctx, cancel := context.WithTimeout(ctx, switchoverTime-margin)
	defer cancel()
	for {
		v, _ := s.openView()
		d, _ := v.Database(activate.Database)
		v.Close()
		switch r := d.ReplicationOf(activate.Copy); {
		case d.Activation != activate.Activation:
			return ""
		case d.Switchover == 0:
			return "another switchover of this database has failed"
		case r.Switchover == d.Switchover && r.Failures == 0:
			return ""
		case r.Switchover == d.Switchover:
			return (&api.Replication{Failures: r.Failures, Failed: r.Failed}).DescribeFailures()
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return "the service mailraft-dovecot has not ended a synchronization in time"
		}
	}
}

// rolesRoute tells the replication which copy is active. The reply needs a quorum, because the replication replaces
// damaged mailboxes of the copy that it takes for the passive one.
func (s *Server) rolesRoute() route {
	const summary = "Get the direction in which the copies of a database are replicated"
	return jsonRoute("GET /v1/databases/{name}/roles", summary, func(r *http.Request) (roles api.Roles, err error) {
		v, as, err := s.openCurrentView(r.Context())
		if err != nil {
			return roles, err
		}
		defer v.Close()
		d, err := findDatabase(r, v)
		roles = api.Roles{Active: d.Active, Activation: d.Activation}
		if d.Switchover > as.Time {
			roles.Switchover = d.Switchover
		}
		return roles, err
	})
}
