package pair

import (
	"cmp"
	"context"
	"slices"
	"time"

	"mailraft/admin/api"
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
	for _, j := range p.jobs {
		if j.hasBacklog(p.catchUpBegan) {
			return false
		}
	}
	return true
}

// hasBacklog reports whether a catch-up that began at a time must wait for this mailbox.
func (j *job) hasBacklog(began time.Time) bool {
	switch {
	case j.isDisabled():
		return false
	case j.isSlow, j.isBulk, j.isRunning && time.Since(j.startedAt) > patience:
		// The report names the mailbox as failed, and the boundary decides.
		return false
	case j.err != nil:
		// The administrator may just have repaired the mailbox, so it gets another attempt.
		return j.endedAt.Before(began)
	case j.last.Through.Before(began):
		return true
	case j.isRunning:
		return time.Since(j.startedAt) > shortJob
	}

	// The user may have added as much again during a long job. Only a later round shows that.
	return j.endedAt.Sub(j.startedAt) > shortJob && j.last.Through.Before(j.endedAt)
}

// doubtUnlisted causes a job for each user whom only the active server lists. Fingerprints do not show that the passive server has
// lost an account, and would return its mail after the switch. It is best effort, because the watchdog reports a missing list.
func (p *Pair) doubtUnlisted(ctx context.Context, all []*job, current round) {
	listed, err := p.reach(current.passive).ListUsers(ctx)
	if err != nil {
		return
	}
	slices.Sort(listed)

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, j := range all {
		if _, isListed := slices.BinarySearch(listed, j.account.user); !isListed && !j.isUnlisted {
			j.doubtedAt = current.began
		}
	}
}

// noteComparison records what a job that has just ended proves about the deliveries to its mailbox.
func (j *job) noteComparison() {
	switch {
	case j.err != nil:
		j.comparedAfter = 0
	case j.account.isIndexed:
		j.comparedAfter = j.account.logTime
	}
}

// listCompared returns the last comparisons of the healthy mailboxes, sorted by name. It returns none in any doubt.
func (p *Pair) listCompared(r Result) (compared []api.ComparedMailbox) {
	// If Dovecot trusts its indexes, even a comparison misses a delivery to a locked Maildir.
	if r.Err != nil || r.Damage != Undamaged || p.TrustsIndexes {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, user := range r.Healthy {
		j := p.jobs[user]
		mayHaveLostMail := j.last.Quarantined > 0 || j.startedAt.Before(p.damage.FoundAt)
		if j.comparedAfter != 0 && !mayHaveLostMail {
			compared = append(compared, api.ComparedMailbox{Mailbox: user, After: j.comparedAfter})
		}
	}

	// Each delivery causes a comparison, so the latest ones spare the most mail.
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(b.After, a.After) })
	compared = compared[:min(len(compared), api.ComparedMax)]
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(a.Mailbox, b.Mailbox) })
	return compared
}
