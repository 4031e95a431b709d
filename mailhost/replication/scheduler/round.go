package scheduler

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// A round surveys all mailboxes and starts a job for each one that has changed.
// It normally doesn't wait for long jobs to finish, so a huge or hung mailbox
// can't hold up the others.

// round holds the state shared by all of a round's jobs.
type round struct {
	activation      uint64 // the cluster's activation number
	active, passive side
	began           time.Time
	// length is how long the round keeps starting jobs. Any still running after
	// that carry over to the next round. If length is zero, the round lasts
	// until all its jobs have finished.
	length time.Duration

	logTime     mail.Time // Roles.LogTime before the round; zero if unknown or neither server is active
	isSwitching bool      // a switchover, in either phase, is waiting for this round
	isClosed    bool      // the active server is closed, so its users are waiting too

	// Set by surveyMailboxes.
	mostMailboxesMissing bool        // the active server appears to have lost most of its mailboxes
	unmounted            [2][]string // mount points with a missing disk, by side
}

// waitsForJobs reports whether the round lasts until all its jobs have
// finished, as it does in a switchover's final phase and in SynchronizeOnce.
func (r round) waitsForJobs() bool { return r.length == 0 }

// runRound runs one round. It returns an error only if the whole round failed.
// Failures of individual mailboxes are recorded in their accounts.
func (p *Pair) runRound(ctx context.Context, roles Roles, length time.Duration) error {
	// Keep closedRound for as long as the switchover is in progress. If the
	// final round was slow, another can start before the cluster has acted on
	// its report, and must not erase what it established.
	previous := p.closedRound
	if staysClosed := roles.Switchover != 0 && roles.Activation == previous.activation; !staysClosed {
		p.closedRound = closedRound{}
	}
	hasNoSessions, err := p.prepareServers(ctx, roles)

	current := round{activation: roles.Activation, active: roles.Source, passive: roles.Source.Other(), length: length}
	current.began = time.Now() // before listing users, since the list will miss any created later
	current.isSwitching, current.isClosed = roles.isSwitching(), roles.Switchover != 0
	if roles.Active != ThirdActive {
		current.logTime = roles.LogTime
	}

	// List the users.
	isFirst := p.accounts == nil
	if err == nil && p.usesFingerprints && !p.hasRoster {
		err = p.adoptRoster(ctx)
	}
	if err != nil && current.active == peer { // the peer can't list its users, so report on the ones we know
		p.mu.Lock()
		defer p.mu.Unlock()
		p.loadAccounts()
		return err
	}
	all, listErr := p.listUsers(ctx, current.active)
	if err = errors.Join(err, listErr); err != nil {
		return err
	}

	// Tell the cluster right away that the passive server isn't seeded. We can
	// ignore an error because the report at the end of the round will say the
	// same.
	if isFirst && !p.seeded[current.passive] {
		_ = p.Boundary.Report(ctx, Result{IsPeerActive: roles.Source == peer, Damage: replication.Emptied})
	}

	if p.usesFingerprints {
		if err := p.surveyMailboxes(ctx, all, &current); err != nil {
			return err
		}
		if previous.precedes(current) && !p.forbidsExemptions {
			p.grantExemptions(ctx, all, current)
		}
		p.checkUsers(ctx, all, current)
	}

	err = p.runJobs(ctx, p.chooseJobs(all, current), current)
	if isComplete := err == nil && ctx.Err() == nil; isComplete && hasNoSessions {
		p.closedRound = closedRound{activation: current.activation, from: current.active, closedUntil: p.closedUntil[current.active]}
	}
	return err
}

// checkUsers looks for user database changes that fingerprints can't reveal.
// Once per checkInterval, it also deletes the expired archives of removed
// users.
func (p *Pair) checkUsers(ctx context.Context, all []*account, current round) {
	if current.isSwitching { // must come first, or verifyLocations would cancel out doubtedAt
		p.checkPassiveUsers(ctx, all, current)
	}
	if p.hasExceptions {
		p.verifyLocations(ctx, all, current)
	}

	if time.Since(p.expiredAt) > checkInterval {
		p.expiredAt = time.Now()
		p.running.Go(func() { p.site.DeleteRemoved(ctx) })
	}
}

// prepareServers announces the roles to both servers. In a switchover's final
// round, it also disconnects the active server's users and reports whether all
// their sessions are gone.
func (p *Pair) prepareServers(ctx context.Context, roles Roles) (hasNoSessions bool, err error) {
	if err := p.announceRole(ctx, local, roles); err != nil {
		return false, err
	}
	if err := p.servers.checkPeer(ctx); err != nil {
		return false, err
	}
	if err := p.announceRole(ctx, peer, roles); err != nil || roles.Switchover == 0 {
		return false, err
	}
	return p.server(roles.Source).EndSessions(ctx)
}

// announceRole tells the hook on side s which UID block to use next, and how
// long to keep the server closed to users.
func (p *Pair) announceRole(ctx context.Context, s side, roles Roles) error {
	activation, closed := roles.Activation, time.Until(p.closedUntil[s])
	if roles.Active != Role(s) {
		activation++
	}

	if err := p.server(s).AnnounceRole(ctx, replication.FirstBlock(activation, s), closed); err != nil {
		return replication.ExplainFullDisk(ctx, p.server(s), s.RoleName(roles.Source), err)
	}
	return nil
}
