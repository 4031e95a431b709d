package scheduler

import (
	"context"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// Each account is identified by a username, which Dovecot's user database can
// point at a different mailbox at any time. Suppose the alias "info" moves from
// Ann's mailbox to Bob's, which is failing to sync and is therefore an
// exception (see exceptions.go). The fingerprints for "info" still track Ann's
// files and show no change. We would report "info" as in sync, and a failover
// wouldn't resubmit its new mail, even though that mail was never replicated.
//
// To prevent this, checkUsers calls verifyLocations in each round while there
// are any exceptions. A name's data-through time is limited to when its
// location was last verified.

const (
	// maxLookupsPerRound and lookupTimePerRound limit the lookups in one round.
	// It takes at least 100 rounds to verify 10,000 names.
	maxLookupsPerRound = 100
	lookupTimePerRound = time.Second
	lookupTimeout      = 5 * time.Second
)

// mayHaveMoved reports whether a's username might now resolve to a different
// mailbox than the one we recorded. It stays true until a job has looked up the
// name and advanced pathVerifiedAt.
func (a *account) mayHaveMoved() bool { return a.pathVerifiedAt.Before(a.pathDoubtedAt) }

// verifyLocations looks up the least recently verified names on the active
// server. A name is verified if it still points to the recorded directory, or
// if Dovecot doesn't know the user. If it points elsewhere, or the lookup fails
// or times out, it's doubted, which forces a job. Either result is dated at the
// start of the round, so a doubt has no effect on a name already verified in
// this round. The caller must not hold p.mu, which guards the accounts.
func (p *Pair) verifyLocations(ctx context.Context, all []*account, current round) {
	p.mu.Lock()
	// Skip a name if a job is already going to look it up (mayHaveMoved), or if
	// we have no recorded INBOX directory (Mail) to compare with.
	shouldSkip := func(a *account) bool {
		// If the mailbox's disk isn't mounted, a lookup would create
		// directories under the mount point.
		isUnmounted := a.isUnmounted[current.active]
		return a.mayHaveMoved() || a.checkpoint.Locations[current.active].Mail == "" || isUnmounted
	}
	due := slices.DeleteFunc(slices.Clone(all), shouldSkip)
	slices.SortStableFunc(due, func(a, b *account) int { return a.pathVerifiedAt.Compare(b.pathVerifiedAt) })
	p.mu.Unlock()

	end := time.Now().Add(lookupTimePerRound)
	for _, a := range due[:min(len(due), maxLookupsPerRound)] {
		if time.Now().After(end) {
			return
		}

		path, err := p.lookupInboxPath(ctx, current.active, a.user)
		if ctx.Err() != nil {
			return
		}

		p.mu.Lock()
		isUnknownUser := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) // the name can't receive mail anyway
		if isUnknownUser || path == a.checkpoint.Locations[current.active].Mail {
			a.pathVerifiedAt = current.began
		} else {
			a.pathDoubtedAt = current.began
		}
		p.mu.Unlock()
	}
}

// lookupInboxPath returns the directory of user's INBOX, or errSlow after
// lookupTimeout. A lookup that times out is left running, because canceling it
// would close the link to the peer and abort every other job.
func (p *Pair) lookupInboxPath(ctx context.Context, s side, user string) (string, error) {
	var path string
	done := make(chan error, 1)
	go func() {
		var err error
		path, err = mailbox.Client{Server: p.server(s), User: user}.LookupPath(ctx, mailbox.MailPath, "INBOX")
		done <- err
	}()

	select {
	case err := <-done:
		return path, err
	case <-time.After(lookupTimeout):
		return "", errSlow
	}
}

// limitToVerified caps through, a's data-through time, at the time a's location
// was last verified. The cap is never below earliest, the minimum data-through
// time of all mailboxes. Every mailbox is in sync up to then, so it doesn't
// matter which one the name points to.
func (p *Pair) limitToVerified(a *account, through, earliest time.Time) time.Time {
	// Without fingerprints, only jobs advance the time, and they look up the
	// name themselves. An alias gets its time from another name's jobs.
	if !p.usesFingerprints && a.checkpoint.AliasOf == "" {
		return through
	}
	return earlierOf(through, laterOf(a.pathVerifiedAt, earliest))
}

func earlierOf(a, b time.Time) time.Time {
	return slices.MinFunc([]time.Time{a, b}, time.Time.Compare)
}

func laterOf(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
