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

	// logTime is the time of the cluster's last log entry before the round, so
	// all earlier deliveries have finished. We report it at the end of a
	// switchover for mailboxes that this round compared. It's zero if unknown
	// or if neither server is active.
	logTime      mail.Time
	isSwitching  bool // a switchover, in either phase, is waiting for this round
	isFinalPhase bool // a switchover's final phase: users are locked out until the round ends

	// Set by surveyMailboxes.
	mostMailboxesMissing bool        // the active server appears to have lost most of its mailboxes
	isLoginStorm         bool        // see loginstorm.go
	unmounted            [2][]string // mount points with a missing disk, by side
}

// waitsForJobs reports whether the round lasts until all its jobs have
// finished, as it does in a switchover's final phase and in SynchronizeOnce.
func (r round) waitsForJobs() bool { return r.length == 0 }

// runRound runs one round: it tells both servers their roles, lists the users,
// surveys their mailboxes, and runs the jobs that are needed. It returns an
// error only if the whole round failed. Failures of individual mailboxes are
// recorded in their accounts.
func (p *Pair) runRound(ctx context.Context, roles Roles, length time.Duration) error {
	// p.closedRound lets the first round after a switchover exempt mailboxes from
	// the UID bump (see uidbump.go). No later round may use it, so clear it unless
	// we're still in the same final phase, where another round can start before
	// the cluster has acted on our report.
	lastClosed := p.closedRound
	if staysClosed := roles.FinalPhaseDeadline != 0 && roles.Activation == lastClosed.activation; !staysClosed {
		p.closedRound = closedRound{}
	}
	hasNoSessions, err := p.prepareServers(ctx, roles)
	if err == nil {
		err = p.checkPlugins(ctx, roles.Source)
	}
	if err == nil {
		p.checkLayout(ctx)
	}

	current := round{activation: roles.Activation, active: roles.Source, passive: roles.Source.Other(), length: length}
	current.began = time.Now() // before listing users, since the list will miss any created later
	current.isSwitching, current.isFinalPhase = roles.isSwitching(), roles.FinalPhaseDeadline != 0
	if roles.Active != NeitherActive {
		current.logTime = roles.LogTime
	}

	// p.accounts is nil until a round first fills it in.
	isFirstRound := p.accounts == nil
	// A newly installed driver doesn't know about disabled accounts, which Dovecot
	// may not list, so add those in the peer's saved list of mailboxes (its
	// roster).
	if err == nil && p.usesFingerprints && !p.hasAdoptedRoster {
		err = p.adoptRoster(ctx)
	}
	// If err is set, the round will fail, but its report still needs
	// p.accounts. An active peer may be down, so use the accounts that we have,
	// loading them from disk if necessary. If the local server is active, ask
	// it before failing, so that new users are included.
	if err != nil && current.active == peer {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.loadAccounts()
		return err
	}
	all, listErr := p.refreshAccounts(ctx, current.active)
	if err = errors.Join(err, listErr); err != nil {
		return err
	}

	// If the passive server isn't seeded, tell the cluster right away, so that
	// it won't fail over to an empty server. We can ignore an error because the
	// report at the end of the round will say the same.
	if isFirstRound && !p.seeded[current.passive] {
		_ = p.Boundary.Report(ctx, Result{IsPeerActive: roles.Source == peer, Damage: replication.Emptied})
	}

	// Find out which mailboxes have changed. If a switchover has just swapped
	// the roles and the old server hasn't reopened to users yet, exempt the
	// unchanged ones from the UID bump, unless Dovecot's settings make that
	// unsafe.
	if p.usesFingerprints {
		if err := p.surveyMailboxes(ctx, all, &current); err != nil {
			return err
		}
		if lastClosed.allowsExemptionsIn(current) && !p.forbidsBumpExemptions {
			p.grantExemptions(ctx, all, current)
		}
		p.checkUsers(ctx, all, current)
	}

	err = p.runJobs(ctx, p.chooseJobs(all, current), current)
	if isComplete := err == nil && ctx.Err() == nil; isComplete && hasNoSessions {
		p.closedRound = closedRound{activation: current.activation, closedSide: current.active, closedUntil: p.closedUntil[current.active]}
	}
	return err
}

// checkUsers looks for user database changes that fingerprints can't reveal. In
// either phase of a switchover, it looks for users who are missing from the
// passive server, which would bounce their mail once it's active. Once per
// checkInterval, it also deletes the expired archives of removed users.
func (p *Pair) checkUsers(ctx context.Context, all []*account, current round) {
	// The order matters. checkPassiveUsers forces a job by setting an account's
	// pathDoubtedAt, which has no effect if verifyLocations has already verified
	// the account in this round.
	if current.isSwitching {
		p.checkPassiveUsers(ctx, all, current)
	}
	// Look for names that now point to another mailbox. That only matters if
	// the last report listed mailboxes that are behind (exceptions). A name
	// that moved to one of them would still have its old mailbox's
	// fingerprints, so we would wrongly report it as in sync (see verify.go).
	if p.hasExceptions {
		p.verifyLocations(ctx, all, current)
	}

	if p.hasExpiredArchives.Swap(false) || time.Since(p.archivesDeletedAt) > checkInterval {
		p.archivesDeletedAt = time.Now()
		p.running.Go(func() { p.site.DeleteRemoved(ctx) })
	}
}

// prepareServers announces the roles to both servers. In a switchover's final
// phase, it also disconnects the active server's users and reports whether all
// their sessions are gone. At any other time, hasNoSessions is false.
func (p *Pair) prepareServers(ctx context.Context, roles Roles) (hasNoSessions bool, err error) {
	if err := p.announceRole(ctx, local, roles); err != nil {
		return false, err
	}
	if err := p.servers.checkPeer(ctx); err != nil {
		return false, err
	}
	if err := p.announceRole(ctx, peer, roles); err != nil || roles.FinalPhaseDeadline == 0 {
		return false, err
	}
	return p.server(roles.Source).EndSessions(ctx)
}

// announceRole tells side s how long to stay closed to users, and which block
// of IMAP UIDs to use when it's active.
func (p *Pair) announceRole(ctx context.Context, s side, roles Roles) error {
	activation, closedFor := roles.Activation, time.Until(p.closedUntil[s])
	// Role(s) means that s is active. A passive server is given the block for
	// the next activation, so that it's ready for a failover. So is a paused
	// one, because logins resume before we learn of that activation.
	if roles.Active != Role(s) || roles.IsPaused {
		activation++
	}

	if err := p.server(s).AnnounceRole(ctx, replication.FirstBlock(activation, s), closedFor); err != nil {
		return replication.ExplainFullDisk(ctx, p.server(s), s.RoleName(roles.Source), err)
	}
	return nil
}
