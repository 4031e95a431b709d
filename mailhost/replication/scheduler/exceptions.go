package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// After a failover, the boundary sends all mail again that is later than the time in our last report. If a single broken mailbox
// held that time back, all users would get days of mail again. So the Result of a round has one time for the healthy mailboxes,
// and lists the others as exceptions, each with its own time. A mailbox is an exception if it has failed, is damaged, was never
// copied, or is far behind. A healthy mailbox is spared: a failover sends it only the mail after the time of the healthy ones.
//
// A disabled account is an exception that needs no repair. It is healthy as long as its files are those of its last copy.
// doc.go defines the other words, such as round, job and fingerprint.

// Exception is a mailbox that is not complete up to the time of a Result.
type Exception struct {
	Mailbox    string
	Through    time.Time // the passive server has all that the active one had at this time; zero: unknown
	IsDisabled bool
}

// isDisabled reports whether the last job has failed only because the account is not in use.
func (a *account) isDisabled() bool {
	isAbandoned := a.isUnlisted && a.state == replication.Unusable
	return a.state == replication.Denied || isAbandoned
}

// isUnchanged reports whether the fingerprints show that both servers still have the same mail.
func (a *account) isUnchanged() bool { return a.hasSameFingerprints() && !a.seen.IsDelivering() }

// hasSameFingerprints reports whether the last look has found the fingerprints of the last job, and these still count.
func (a *account) hasSameFingerprints() bool {
	hasFailed := a.err != nil && !a.isDisabled()
	if hasFailed || a.mayHaveMoved() {
		return false
	}
	return a.seen.IsKnown() && a.seen == a.last.Fingerprints
}

// hasVanished reports whether the last look has missed the files of the passive mailbox, which had mail.
func (a *account) hasVanished(passive side) bool {
	wasJustSeen := a.hadFiles[passive] && !a.last.NeedsReseed // a reseed moves the files away
	hadFiles := a.last.Fingerprints.IsKnown() || wasJustSeen
	hadMail := a.last.Copies[local].Messages > 0 && !a.last.IsBeingRemoved
	isOnlyOnActive := a.seen[passive.Other()] != 0 && a.seen[passive] == 0
	return hadFiles && hadMail && isOnlyOnActive
}

// findDamage returns how much of its old mail the passive mailbox is known to lack.
func (a *account) findDamage(passive side) replication.Damage {
	if a.hasVanished(passive) { // the jobs of a large server need minutes to record this
		return replication.Emptied
	}
	return a.last.Copies[passive].Damage
}

const damageFile = "damage"

// knownDamage makes the earlier times of all mailboxes unknown. A file keeps it, because their checkpoints still have those times.
type knownDamage struct {
	FoundAt   time.Time `json:"FoundAt"`   // when a mailbox last became damaged
	Mailboxes []string  `json:"Mailboxes"` // those that were damaged in the last result, sorted
}

func (d knownDamage) has(user string) bool {
	_, isFound := slices.BinarySearch(d.Mailboxes, user)
	return isFound
}

// updateDamage notes which mailboxes are damaged now. The caller holds p.mu.
func (p *Pair) updateDamage(passive side, now time.Time) {
	found := knownDamage{FoundAt: p.damage.FoundAt}
	for user, a := range p.accounts {
		if a.findDamage(passive) == replication.Undamaged {
			continue
		}
		found.Mailboxes = append(found.Mailboxes, user)
		if !p.damage.has(user) {
			found.FoundAt = now
		}
	}

	slices.Sort(found.Mailboxes)
	p.damage = found
}

// storeDamage writes damageFile if it is out of date.
func (p *Pair) storeDamage() error {
	if p.damage.FoundAt.Equal(p.storedDamage.FoundAt) && slices.Equal(p.damage.Mailboxes, p.storedDamage.Mailboxes) {
		return nil
	}
	if err := statedir.Store(p.files, damageFile, p.damage); err != nil {
		return fmt.Errorf("cannot record which mailboxes are damaged: %w", err)
	}
	p.storedDamage = p.damage
	return nil
}

// divideMailboxes sets the time, the healthy mailboxes and the exceptions of a result. The caller holds p.mu.
func (p *Pair) divideMailboxes(r *Result, passive side) {
	if p.accounts == nil { // no round has listed the users yet
		return
	}
	p.updateDamage(passive, r.madeAt)

	// Find the time up to which each mailbox is complete.
	times := map[string]time.Time{}
	earliest, latest := r.madeAt, time.Time{}
	for user, a := range p.accounts {
		// The cause of a damage, such as a restored snapshot, may have hit other mailboxes, whose jobs have not run yet.
		through := a.last.Through
		if p.damage.has(user) || through.Before(p.damage.FoundAt) {
			through = time.Time{}
		}
		times[user] = through
		earliest, latest = findEarlier(earliest, through), findLater(latest, through)
	}

	// Sort each mailbox into the healthy ones or the exceptions.
	var healthyTimes []time.Time
	for _, user := range slices.Sorted(maps.Keys(times)) {
		a, through := p.accounts[user], times[user]
		hasFailed := a.err != nil && !a.isUnchanged()
		// A mailbox may lag behind the most recent one by patience, plus the pause that it must keep between its jobs.
		isBehind := through.IsZero() || latest.Sub(through) > patience+a.pause
		isException := hasFailed || isBehind || a.mayHaveMoved()
		hasMoved := a.last.MovedAt.After(earliest) // its earlier mail may be in an exception, so it is not spared
		through = p.limitToVerified(a, through, earliest)

		switch {
		case isException && hasMoved:
			r.Exceptions = append(r.Exceptions, Exception{Mailbox: user, Through: earliest, IsDisabled: a.isDisabled()})
		case isException:
			r.Exceptions = append(r.Exceptions, Exception{Mailbox: user, Through: through, IsDisabled: a.isDisabled()})
		case hasMoved:
			healthyTimes = append(healthyTimes, through)
		default:
			healthyTimes = append(healthyTimes, through)
			r.Healthy = append(r.Healthy, user)
		}
	}

	if len(healthyTimes) > 0 {
		r.Through = slices.MinFunc(healthyTimes, time.Time.Compare)
	}
	p.hasExceptions = len(r.Exceptions) > 0

	// A report names only the first exceptions, so those that need a repair come first.
	rank := map[bool]int{true: 1}
	slices.SortStableFunc(r.Exceptions, func(a, b Exception) int {
		return cmp.Or(rank[a.IsDisabled]-rank[b.IsDisabled], a.Through.Compare(b.Through))
	})
}
