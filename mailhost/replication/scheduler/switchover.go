package scheduler

import (
	"cmp"
	"context"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/replication"
)

// This file holds the time limits and checks for a switchover. The switchover
// itself is driven by the cluster, and service.go runs the rounds for its two
// phases:
//
//  1. During the catch-up, users remain connected while we run ordinary rounds,
//     until little is left to copy (hasCaughtUp). Rounds in both phases also
//     look for users who are missing from the passive server
//     (checkPassiveUsers).
//  2. The final round runs with the active server closed to users, and syncs
//     the remaining changes. Its report lists when Dovecot last compared each
//     mailbox (listCompared), so that the cluster needn't resubmit earlier mail
//     to the new active server.

const (
	// switchInterval is how often we ask the cluster for the servers' roles
	// during a switchover. It's much shorter than the usual rolesInterval,
	// because users are waiting on every step.
	switchInterval = 50 * time.Millisecond
	// drainTime is the delay before the final round, which closes the active
	// server. It lets load balancers stop sending users there, and lets logins
	// in progress finish.
	drainTime = 750 * time.Millisecond
	// progressInterval is how often the final round tells the active server
	// that jobs are still succeeding, in case it's waiting to shut down.
	progressInterval = 2 * time.Second

	// backlogThreshold is the longest that a job can take during the catch-up
	// and still count as quick. A quick job leaves little for the final round
	// to copy, while a longer one suggests a backlog of mail, so the catch-up
	// continues.
	backlogThreshold = 5 * time.Second
	// interruptedSlowThreshold is how long an interrupted job must have run for
	// its mailbox to be marked as slow (account.failsSlowly), which makes the
	// final round skip it. Jobs are interrupted by a shutdown, finalJobTimeout
	// or a role change. A job that fails by itself has to exceed the much
	// longer slowThreshold.
	interruptedSlowThreshold = 2 * backlogThreshold
	// finalJobTimeout limits each job in the final round, so that a mailbox
	// that builds up a backlog after the catch-up can't keep everyone locked
	// out.
	finalJobTimeout = 20 * time.Second
)

// hasCaughtUp reports whether the catch-up can end, because no mailbox is worth
// waiting for any longer.
func (p *Pair) hasCaughtUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range p.accounts {
		// An alias only advances with its owner, which may not be worth waiting for.
		if owner := p.ownerOf(a); owner != nil && !owner.isDisabled() && a.err == nil {
			continue
		}
		if a.needsCatchUp(p.catchUpBegan) {
			return false
		}
	}
	return true
}

// needsCatchUp reports whether the catch-up should keep waiting for this
// mailbox. It returns false if the mailbox is nearly in sync, but also if
// waiting is unlikely to help.
func (a *account) needsCatchUp(catchUpBegan time.Time) bool {
	switch {
	case a.isDisabled():
		return false
	case a.failsSlowly, a.needsBulkSync, a.isRunning && time.Since(a.startedAt) > slowThreshold:
		// The mailbox's jobs take a long time to fail, it's in a large initial
		// sync, or its current job has run for over a minute. Our report lists
		// it as failed (failureToReport), and the cluster decides whether to go
		// ahead with the switchover.
		return false
	case a.err != nil:
		// The last job failed. If that was before the catch-up, wait for one
		// retry, in case the administrator has just fixed the problem.
		return a.endedAt.Before(catchUpBegan)
	case a.checkpoint.Through.Before(catchUpBegan):
		return true
	// The mailbox has been in sync during the catch-up, so another job is only
	// worth waiting for if it turns out to be long.
	case a.isRunning:
		return time.Since(a.startedAt) > backlogThreshold
	}

	// If the last job was long, the user may have added just as much mail while
	// it ran. Wait until a later round shows that the mailbox is in sync as of
	// that job's end.
	return a.endedAt.Sub(a.startedAt) > backlogThreshold && a.checkpoint.Through.Before(a.endedAt)
}

// checkPassiveUsers forces a job for each user that only the active server
// lists. Fingerprints can't show that an account is missing from the passive
// server, which would bounce its mail after the switchover, but a job will fail
// and report it. If the users can't be listed, we carry on and leave it to that
// server's watchdog to report.
func (p *Pair) checkPassiveUsers(ctx context.Context, accounts []*account, current round) {
	passiveUsers, err := p.server(current.passive).ListUsers(ctx)
	if err != nil {
		return
	}
	slices.Sort(passiveUsers)

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range accounts {
		// a.isUnlisted refers to the active server. Setting pathDoubtedAt gets
		// the mailbox a job even if it looks unchanged.
		if _, isOnPassive := slices.BinarySearch(passiveUsers, a.user); !isOnPassive && !a.isUnlisted {
			a.pathDoubtedAt = current.began
		}
	}
}

// listCompared returns the healthy mailboxes whose two copies a job has had
// Dovecot compare, which is stronger evidence than an unchanged fingerprint.
// Each entry has the account's comparedAfter time, which is on the cluster's
// clock. The job saw all mail delivered before then, so that mail needn't be
// resubmitted.
//
// The list is sorted by name. It omits any mailbox that may have lost mail, or
// that has no comparison to rely on (a zero comparedAfter). r is the result of
// the final round. Accounts are only removed by a round, so all of r's users
// still have one.
func (p *Pair) listCompared(r Result) (compared []api.ComparedMailbox) {
	// No comparison can be trusted if the round failed or the passive server
	// has lost mail. The same goes if Dovecot is configured to trust its
	// indexes: a delivery to a locked Maildir doesn't update the index, so a
	// comparison could miss it.
	if r.Err != nil || r.Damage != replication.Undamaged || p.TrustsIndexes {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, user := range r.Healthy {
		a := p.accounts[user]
		// If a mailbox was found damaged after this one's last job started, the cause
		// (such as a snapshot restore) may have affected both.
		mayHaveLostMail := a.checkpoint.Quarantined > 0 || a.startedAt.Before(p.damage.FoundAt)
		if a.comparedAfter != 0 && !mayHaveLostMail {
			compared = append(compared, api.ComparedMailbox{Mailbox: user, After: a.comparedAfter})
		}
	}

	// If there are too many, keep the most recent. A mailbox is compared after
	// it receives mail, so those avoid the most resubmissions.
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(b.After, a.After) })
	compared = compared[:min(len(compared), api.MaxCompared)]
	slices.SortFunc(compared, func(a, b api.ComparedMailbox) int { return cmp.Compare(a.Mailbox, b.Mailbox) })
	return compared
}
