package scheduler

import (
	"context"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// The user database can lead a listed name to another mailbox at any time. Suppose that the alias info moves from Ann's mailbox to
// Bob's, which is an exception: its copying fails (exceptions.go). The fingerprints of info still watch Ann's files, and show no
// change. We would report info as complete, and a failover would not send its new mail again, although that was never copied.
//
// So while there is an exception, the rounds ask the active server in turn where each name leads, and a report claims no later
// time for a name than that of the last answer.

const (
	// verifyMax and verifyTime limit the names that one round asks for. 10,000 names need 100 rounds.
	verifyMax  = 100
	verifyTime = time.Second
	// verifyTimeout ends the wait for an answer.
	verifyTimeout = 5 * time.Second
)

// mayHaveMoved reports whether the name may lead to another mailbox than the recorded one. Only a job can settle that.
func (a *account) mayHaveMoved() bool { return a.verifiedAt.Before(a.doubtedAt) }

// verifyLocations asks for the names that have waited longest.
func (p *Pair) verifyLocations(ctx context.Context, all []*account, current round) {
	p.mu.Lock()
	needsJob := func(a *account) bool {
		isUnmounted := a.isUnmounted[current.active] // the question would create directories
		return a.mayHaveMoved() || a.last.Locations[current.active].Mail == "" || isUnmounted
	}
	due := slices.DeleteFunc(slices.Clone(all), needsJob)
	slices.SortStableFunc(due, func(a, b *account) int { return a.verifiedAt.Compare(b.verifiedAt) })
	p.mu.Unlock()

	end := time.Now().Add(verifyTime)
	for _, a := range due[:min(len(due), verifyMax)] {
		if time.Now().After(end) {
			return
		}

		path, err := p.findPathInTime(ctx, current.active, a.user)
		if ctx.Err() != nil {
			return
		}

		p.mu.Lock()
		isDenied := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) // such a name gets no mail
		if isDenied || path == a.last.Locations[current.active].Mail {
			a.verifiedAt = current.began
		} else {
			a.doubtedAt = current.began
		}
		p.mu.Unlock()
	}
}

// findPathInTime returns the directory of a user's INBOX, or errSlow after verifyTimeout. It does not cancel a late question,
// because that would close the link, and so end the jobs of all other mailboxes.
func (p *Pair) findPathInTime(ctx context.Context, s side, user string) (string, error) {
	var path string
	answered := make(chan error, 1)
	go func() {
		var err error
		path, err = mailbox.Client{Server: p.reach(s), User: user}.FindPath(ctx, mailbox.MailPath, "INBOX")
		answered <- err
	}()

	select {
	case err := <-answered:
		return path, err
	case <-time.After(verifyTimeout):
		return "", errSlow
	}
}

// limitToVerified lowers the time of a name to that up to which its location is known. earliest is the time of all mailboxes,
// which holds wherever a name leads.
func (p *Pair) limitToVerified(a *account, through, earliest time.Time) time.Time {
	if !p.looksAtFiles { // each time comes from a job, which works on the mailbox to which the name leads
		return through
	}
	return findEarlier(through, findLater(a.verifiedAt, earliest))
}

func findEarlier(a, b time.Time) time.Time {
	return slices.MinFunc([]time.Time{a, b}, time.Time.Compare)
}

func findLater(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
