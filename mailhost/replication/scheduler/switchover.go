package scheduler

import (
	"cmp"
	"context"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/replication"
)

// A switchover has two phases. During the catch-up, users still work, and the service runs ordinary rounds until no mailbox has a
// backlog. Only then does the boundary ask for the last round, which closes the active server. Its report names the mailboxes
// that Dovecot has compared, so that the boundary need not send their mail again.

const (
	// switchInterval replaces rolesInterval during a switchover, because users wait for each step.
	switchInterval = 50 * time.Millisecond
	// drainTime lets load balancers stop sending users to the active server, and lets begun logins end, before it is closed.
	drainTime = 750 * time.Millisecond

	// shortJob is the longest job that the catch-up does not take for a backlog.
	shortJob = 5 * time.Second
	// backlogTime is how long an interrupted job must have run, so that the last round of a forced switchover leaves it out.
	backlogTime = 2 * shortJob
	// closedJobTimeout limits how long one mailbox keeps all users out, if its backlog has come after the catch-up.
	closedJobTimeout = 20 * time.Second
)

// hasCaughtUp reports whether a last round would be short.
func (p *Pair) hasCaughtUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range p.accounts {
		if a.hasBacklog(p.catchUpBegan) {
			return false
		}
	}
	return true
}

// hasBacklog reports whether a catch-up that began at a time must wait for this mailbox.
func (a *account) hasBacklog(began time.Time) bool {
	switch {
	case a.isDisabled():
		return false
	case a.isSlow, a.isBulk, a.isRunning && time.Since(a.startedAt) > patience:
		// The report names the mailbox as failed, and the boundary decides.
		return false
	case a.err != nil:
		// The administrator may just have repaired the mailbox, so it gets another attempt.
		return a.endedAt.Before(began)
	case a.last.Through.Before(began):
		return true
	case a.isRunning:
		return time.Since(a.startedAt) > shortJob
	}

	// The user may have added as much again during a long job. Only a later round shows that.
	return a.endedAt.Sub(a.startedAt) > shortJob && a.last.Through.Before(a.endedAt)
}

// doubtUnlisted causes a job for each user whom only the active server lists. Fingerprints do not show that the passive server has
// lost an account, and would return its mail after the switch. It is best effort, because the watchdog reports a missing list.
func (p *Pair) doubtUnlisted(ctx context.Context, all []*account, current round) {
	listed, err := p.reach(current.passive).ListUsers(ctx)
	if err != nil {
		return
	}
	slices.Sort(listed)

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range all {
		if _, isListed := slices.BinarySearch(listed, a.user); !isListed && !a.isUnlisted {
			a.doubtedAt = current.began
		}
	}
}

// listCompared returns the last comparisons of the healthy mailboxes, sorted by name. It returns none in any doubt.
func (p *Pair) listCompared(r Result) (compared []api.ComparedMailbox) {
	// If Dovecot trusts its indexes, even a comparison misses a delivery to a locked Maildir.
	if r.Err != nil || r.Damage != replication.Undamaged || p.TrustsIndexes {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, user := range r.Healthy {
		a := p.accounts[user]
		mayHaveLostMail := a.last.Quarantined > 0 || a.startedAt.Before(p.damage.FoundAt)
		if a.comparedAfter != 0 && !mayHaveLostMail {
			compared = append(compared, api.ComparedMailbox{Mailbox: user, After: a.comparedAfter})
		}
	}

	// Each delivery causes a comparison, so the latest ones spare the most mail.
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(b.After, a.After) })
	compared = compared[:min(len(compared), api.ComparedMax)]
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(a.Mailbox, b.Mailbox) })
	return compared
}
