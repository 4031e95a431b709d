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
// for "info" still track Ann's files and show no change. We would report it as
// in sync, and a failover wouldn't resubmit its new mail, even though that mail
// was never replicated.
//
// To prevent this, while there are any exceptions, each round looks up the
// location of some of the names on the active server. A name's data-through
// time is limited to when its location was last verified.

const (
	// maxVerify and verifyTime limit the lookups in one round. It takes at
	// least 100 rounds to verify 10,000 names.
	maxVerify  = 100
	verifyTime = time.Second
	// verifyTimeout limits the wait for a single lookup.
	verifyTimeout = 5 * time.Second
)

// mayHaveMoved reports whether the name might now resolve to a different
// mailbox than the one we recorded. Only a job can settle that.
func (a *account) mayHaveMoved() bool { return a.verifiedAt.Before(a.doubtedAt) }

// verifyLocations looks up the least recently verified names on the active server.
func (p *Pair) verifyLocations(ctx context.Context, all []*account, current round) {
	p.mu.Lock()
	needsJob := func(a *account) bool {
		isUnmounted := a.isUnmounted[current.active] // a lookup would create directories under the mount point
		return a.mayHaveMoved() || a.last.Locations[current.active].Mail == "" || isUnmounted
	}
	due := slices.DeleteFunc(slices.Clone(all), needsJob)
	slices.SortStableFunc(due, func(a, b *account) int { return a.verifiedAt.Compare(b.verifiedAt) })
	p.mu.Unlock()

	end := time.Now().Add(verifyTime)
	for _, a := range due[:min(len(due), maxVerify)] {
		if time.Now().After(end) {
			return
		}

		path, err := p.lookupInboxPath(ctx, current.active, a.user)
		if ctx.Err() != nil {
			return
		}

		p.mu.Lock()
		isDenied := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) // the name can't receive mail anyway
		if isDenied || path == a.last.Locations[current.active].Mail {
			a.verifiedAt = current.began
		} else {
			a.doubtedAt = current.began
		}
		p.mu.Unlock()
	}
}

// lookupInboxPath returns the directory of user's INBOX, or errSlow after
// verifyTimeout. A lookup that times out is left running, because canceling it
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
	case <-time.After(verifyTimeout):
		return "", errSlow
	}
}

// limitToVerified caps a's data-through time at the time its location was last
// verified. The cap is never before earliest, the minimum over all mailboxes,
// which is valid no matter where the name points.
func (p *Pair) limitToVerified(a *account, through, earliest time.Time) time.Time {
	if !p.usesFingerprints { // every time comes from a job, which resolves the name itself
		return through
	}
	return earlierOf(through, laterOf(a.verifiedAt, earliest))
}

func earlierOf(a, b time.Time) time.Time {
	return slices.MinFunc([]time.Time{a, b}, time.Time.Compare)
}

func laterOf(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
