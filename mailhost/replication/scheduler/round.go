package scheduler

import (
	"context"
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
)

// A round looks at all mailboxes, and starts a job for each that has changed. It does not wait for long jobs, so that a mailbox that is
// huge or hangs does not hold up the others.

// round has the facts that all jobs of a round share.
type round struct {
	activation      uint64 // of the boundary
	active, passive side
	began           time.Time
	// length is the time after which the round starts no more jobs, and leaves the running ones to the next round. If it is
	// zero, the round ends with the last job.
	length time.Duration

	logTime     mail.Time // Roles.LogTime from before the round; zero if it is unknown, or neither server gets the mail
	isSwitching bool      // a planned switch waits for the round
	isClosed    bool      // all users wait too

	// The look sets these fields.
	lacksMostMailboxes bool        // the active server seems to have lost most mailboxes
	unmounted          [2][]string // by server: the mount points whose disk is missing
}

// waitsForJobs reports whether the round ends only with its last job, as for a switchover or a single round.
func (r round) waitsForJobs() bool { return r.length == 0 }

// runRound returns an error only if the cause is not a single mailbox.
func (p *Pair) runRound(ctx context.Context, roles Roles, length time.Duration) error {
	// If a closed round takes long, the next one begins before the boundary has answered. It must not erase the result of the first.
	previous := p.closedRound
	if staysClosed := roles.Switchover != 0 && roles.Activation == previous.activation; !staysClosed {
		p.closedRound = closedRound{}
	}
	hasNoSessions, err := p.prepareServers(ctx, roles)

	current := round{activation: roles.Activation, active: roles.Source, passive: roles.Source.Other(), length: length}
	current.began = time.Now() // before the list of users, which lacks those that are created later
	current.isSwitching, current.isClosed = roles.isSwitching(), roles.Switchover != 0
	if roles.Active != ThirdActive {
		current.logTime = roles.LogTime
	}

	// List the users.
	isFirst := p.accounts == nil
	if err == nil && p.looksAtFiles && !p.hasRoster {
		err = p.adoptRoster(ctx)
	}
	if err != nil && current.active == peer { // the peer cannot list its users, so the report is about the known ones
		p.mu.Lock()
		defer p.mu.Unlock()
		p.loadAccounts()
		return err
	}
	all, listErr := p.listUsers(ctx, current.active)
	if err = errors.Join(err, listErr); err != nil {
		return err
	}

	// Report at once that the passive server lacks the old mail. After a failure, the end of the round repeats this.
	if isFirst && !p.seeded[current.passive] {
		_ = p.Boundary.Report(ctx, Result{IsPeerActive: roles.Source == peer, Damage: replication.Emptied})
	}

	if p.looksAtFiles {
		if err := p.look(ctx, all, &current); err != nil {
			return err
		}
		if previous.precedes(current) && !p.forbidsWaivers {
			p.waiveRaises(ctx, all, current)
		}
		p.checkUsers(ctx, all, current)
	}

	err = p.runJobs(ctx, p.chooseJobs(all, current), current)
	if isComplete := err == nil && ctx.Err() == nil; isComplete && hasNoSessions {
		p.closedRound = closedRound{activation: current.activation, from: current.active, closedUntil: p.closedUntil[current.active]}
	}
	return err
}

// checkUsers looks for the changes of the user database that no fingerprint shows.
func (p *Pair) checkUsers(ctx context.Context, all []*account, current round) {
	if current.isSwitching { // first, because verifyLocations would end the doubt
		p.doubtUnlisted(ctx, all, current)
	}
	if p.hasExceptions {
		p.verifyLocations(ctx, all, current)
	}

	if time.Since(p.expiredAt) > checkInterval {
		p.expiredAt = time.Now()
		p.running.Go(func() { p.site.DeleteRemoved(ctx) })
	}
}

// prepareServers tells both servers their roles. For a switchover, it also ends the users' sessions, and reports whether none is left.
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
	return p.reach(roles.Source).EndSessions(ctx)
}

// announceRole tells the hook on a server its next block of UIDs, and for how long it must keep users out.
func (p *Pair) announceRole(ctx context.Context, s side, roles Roles) error {
	activation, closed := roles.Activation, time.Until(p.closedUntil[s])
	if roles.Active != Role(s) {
		activation++
	}

	if err := p.reach(s).AnnounceRole(ctx, replication.FirstBlock(activation, s), closed); err != nil {
		return replication.NameFullDisk(ctx, p.reach(s), s.NameRole(roles.Source), err)
	}
	return nil
}
