package scheduler

import (
	"cmp"
	"context"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/replication"
)

// A switchover has two phases. During the catch-up, users remain connected
// while the service runs ordinary rounds until no mailbox has a backlog. The
// cluster then requests the final round, which closes the active server to
// users and syncs the remaining changes. The final report lists when Dovecot
// last compared each mailbox, so the cluster can avoid resubmitting earlier
// mail.

const (
	// switchInterval replaces rolesInterval during a switchover, when users are
	// waiting on every step.
	switchInterval = 50 * time.Millisecond
	// drainTime is the delay before closing the active server. It lets load
	// balancers stop sending users there, and lets logins in progress finish.
	drainTime = 750 * time.Millisecond

	// shortJob is the longest a job can take during the catch-up without
	// counting as a backlog.
	shortJob = 5 * time.Second
	// backlogTime is how long a job can run before we conclude that it has a
	// backlog. If a forced switchover, which waits only briefly for the
	// catch-up, interrupts such a job, the final round skips that mailbox.
	backlogTime = 2 * shortJob
	// finalJobTimeout limits each job in the final round, so that a mailbox
	// that builds up a backlog after the catch-up can't keep everyone locked
	// out.
	finalJobTimeout = 20 * time.Second
)

// hasCaughtUp reports whether no mailbox has a backlog, meaning that the final
// round should be quick.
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

// hasBacklog reports whether the catch-up that started at began has to wait for
// this mailbox.
func (a *account) hasBacklog(began time.Time) bool {
	switch {
	case a.isDisabled():
		return false
	case a.isSlow, a.isBulk, a.isRunning && time.Since(a.startedAt) > slowThreshold:
		// The mailbox is slow to fail, is in a large initial sync, or has a
		// very long job. Don't wait. We report it as failed and let the cluster
		// decide.
		return false
	case a.err != nil:
		// Retry once during the catch-up, in case the administrator has just
		// fixed the problem.
		return a.endedAt.Before(began)
	// The mailbox hasn't been in sync since the catch-up started.
	case a.checkpoint.Through.Before(began):
		return true
	case a.isRunning:
		return time.Since(a.startedAt) > shortJob
	}

	// If the last job was long, the user may have added just as much mail while
	// it ran. Wait for a later round to rule that out.
	return a.endedAt.Sub(a.startedAt) > shortJob && a.checkpoint.Through.Before(a.endedAt)
}

// checkPassiveUsers forces a job for each user that only the active server
// lists, by setting doubtedAt. Fingerprints can't show that an account is
// missing from the passive server, which would bounce its mail after the
// switchover, but a job will fail and report it. If the users can't be listed,
// we carry on and leave it to that server's watchdog to report.
func (p *Pair) checkPassiveUsers(ctx context.Context, all []*account, current round) {
	listed, err := p.server(current.passive).ListUsers(ctx)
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

// listCompared returns, for each healthy mailbox, the cluster log time after
// which a job last had Dovecot compare its two copies. Mail delivered before
// that time needn't be resubmitted. The list is sorted by name and omits any
// mailbox that may have lost mail. It's nil if the comparisons can't be trusted
// at all.
func (p *Pair) listCompared(r Result) (compared []api.ComparedMailbox) {
	// A delivery to a locked Maildir doesn't update the index. If Dovecot is
	// configured to trust its indexes, even a comparison can miss that message.
	if r.Err != nil || r.Damage != replication.Undamaged || p.TrustsIndexes {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, user := range r.Healthy {
		a := p.accounts[user]
		// Quarantined messages have disappeared from the active server. And
		// damage found in any mailbox since this job started may have affected
		// this one too.
		mayHaveLostMail := a.checkpoint.Quarantined > 0 || a.startedAt.Before(p.damage.FoundAt)
		if a.comparedAfter != 0 && !mayHaveLostMail {
			compared = append(compared, api.ComparedMailbox{Mailbox: user, After: a.comparedAfter})
		}
	}

	// If there are too many, keep the most recent. Every delivery triggers a
	// comparison, so those avoid the most resubmissions.
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(b.After, a.After) })
	compared = compared[:min(len(compared), api.MaxCompared)]
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(a.Mailbox, b.Mailbox) })
	return compared
}
