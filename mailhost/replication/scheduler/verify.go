package scheduler

import (
	"context"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// The user database can point a listed name at a different mailbox at any time.
// Suppose the alias "info" moves from Ann's mailbox to Bob's, which is failing
// to sync and is therefore an exception (see exceptions.go). The fingerprints
// for "info" still track Ann's files and show no change. We would report "info"
// as in sync, and a failover wouldn't resubmit its new mail, even though that
// mail was never replicated.
//
// To prevent this, while there are any exceptions, each round looks up the
// location of some of the names on the active server. A name's data-through
// time is limited to when its location was last verified.

const (
	// maxLookupsPerRound and lookupTimePerRound limit the lookups in one round.
	// It takes at least 100 rounds to verify 10,000 names.
	maxLookupsPerRound = 100
	lookupTimePerRound = time.Second
	// lookupTimeout limits the wait for a single lookup.
	lookupTimeout = 5 * time.Second
)

// mayHaveMoved reports whether the name might now resolve to a different
// mailbox than the one we recorded. Only a job can settle that.
func (a *account) mayHaveMoved() bool { return a.verifiedAt.Before(a.doubtedAt) }

// verifyLocations looks up the least recently verified names on the active
// server. A name is marked as verified if it still points to the recorded
// directory, or if Dovecot doesn't know the user. If it points elsewhere or the
// lookup fails for another reason, it's marked as doubted, which forces a job.
func (p *Pair) verifyLocations(ctx context.Context, all []*account, current round) {
	p.mu.Lock()
	// Skip the names that a lookup can't verify: those already in doubt, those
	// with no recorded directory, and those on an unmounted disk.
	needsJob := func(a *account) bool {
		isUnmounted := a.isUnmounted[current.active] // a lookup would create directories under the mount point
		return a.mayHaveMoved() || a.checkpoint.Locations[current.active].Mail == "" || isUnmounted
	}
	due := slices.DeleteFunc(slices.Clone(all), needsJob)
	slices.SortStableFunc(due, func(a, b *account) int { return a.verifiedAt.Compare(b.verifiedAt) })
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
		isDenied := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) // the name can't receive mail anyway
		if isDenied || path == a.checkpoint.Locations[current.active].Mail {
			a.verifiedAt = current.began
		} else {
			a.doubtedAt = current.began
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
// was last verified. earliest is the minimum data-through time of all
// mailboxes. Whichever mailbox the name now points to is in sync up to then, so
// the cap is never lower than that.
func (p *Pair) limitToVerified(a *account, through, earliest time.Time) time.Time {
	if !p.usesFingerprints { // without fingerprints, only jobs advance the time, and they look up the name themselves
		return through
	}
	return earlierOf(through, laterOf(a.verifiedAt, earliest))
}

func earlierOf(a, b time.Time) time.Time {
	return slices.MinFunc([]time.Time{a, b}, time.Time.Compare)
}

func laterOf(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
