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

// After a failover, the cluster resubmits all mail delivered since the
// data-through time in our last report. If one broken mailbox could hold that
// time back, days of mail would be resubmitted for every user. A Result
// therefore gives a single time for the healthy mailboxes, and lists the rest
// as exceptions with their own times. A mailbox is an exception if it has
// failed, is damaged, was never synced or is far behind.
//
// A disabled account can be an exception too, but doesn't need fixing. It
// counts as healthy as long as its files haven't changed since its last sync.

// Exception is a mailbox that isn't covered by a [Result]'s data-through time.
type Exception struct {
	Mailbox    string
	Through    time.Time // this mailbox's own data-through time; zero if unknown
	IsDisabled bool
}

// isDisabled reports whether the last job failed only because the account isn't in use.
func (a *account) isDisabled() bool {
	isAbandoned := a.isUnlisted && a.state == replication.Unusable
	return a.state == replication.Denied || isAbandoned
}

// isUnchanged reports whether the fingerprints show that the mailbox is still
// in sync, with no delivery in progress.
func (a *account) isUnchanged() bool { return a.hasSameFingerprints() && !a.seen.IsDelivering() }

// hasSameFingerprints reports whether the latest fingerprints match those
// recorded by the last job. A match doesn't count if that job failed, unless
// the account is disabled, or if the mailbox may have moved.
func (a *account) hasSameFingerprints() bool {
	hasFailed := a.err != nil && !a.isDisabled()
	if hasFailed || a.mayHaveMoved() {
		return false
	}
	return a.seen.IsKnown() && a.seen == a.last.Fingerprints
}

// hasVanished reports whether the last survey found that a non-empty mailbox's
// files have disappeared from the passive server.
func (a *account) hasVanished(passive side) bool {
	wasJustSeen := a.hadFiles[passive] && !a.last.NeedsReseed // a reseed moves the files away on purpose
	hadFiles := a.last.Fingerprints.IsKnown() || wasJustSeen
	hadMail := a.last.Copies[local].Messages > 0 && !a.last.IsBeingRemoved
	isOnlyOnActive := a.seen[passive.Other()] != 0 && a.seen[passive] == 0
	return hadFiles && hadMail && isOnlyOnActive
}

// passiveDamage returns how much of its old mail the mailbox is known to be
// missing on the passive server.
func (a *account) passiveDamage(passive side) replication.Damage {
	if a.hasVanished(passive) { // don't wait for a job to record it, which can take minutes on a large server
		return replication.Emptied
	}
	return a.last.Copies[passive].Damage
}

const damageFile = "damage"

// knownDamage records when damage was last found. Whatever caused it may have
// affected other mailboxes, so every data-through time before FoundAt is
// invalid. It's saved in damageFile because the checkpoints still contain those
// times.
type knownDamage struct {
	FoundAt   time.Time `json:"FoundAt"`   // when a mailbox last became damaged
	Mailboxes []string  `json:"Mailboxes"` // damaged mailboxes in the last result, sorted
}

func (d knownDamage) has(user string) bool {
	_, isFound := slices.BinarySearch(d.Mailboxes, user)
	return isFound
}

// updateDamage refreshes p.damage, advancing FoundAt to now if any mailbox is
// newly damaged. p.mu must be held.
func (p *Pair) updateDamage(passive side, now time.Time) {
	found := knownDamage{FoundAt: p.damage.FoundAt}
	for user, a := range p.accounts {
		if a.passiveDamage(passive) == replication.Undamaged {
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

// storeDamage writes p.damage to damageFile if it has changed.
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

// classifyMailboxes fills in r.Through, r.Healthy and r.Exceptions. p.mu must be held.
func (p *Pair) classifyMailboxes(r *Result, passive side) {
	if p.accounts == nil { // the users haven't been listed yet
		return
	}
	p.updateDamage(passive, r.madeAt)

	// Compute each mailbox's data-through time.
	times := map[string]time.Time{}
	earliest, latest := r.madeAt, time.Time{}
	for user, a := range p.accounts {
		// Distrust times from before the latest damage. Its cause, such as a
		// snapshot restore, may also have affected mailboxes that we haven't
		// checked since.
		through := a.last.Through
		if p.damage.has(user) || through.Before(p.damage.FoundAt) {
			through = time.Time{}
		}
		times[user] = through
		earliest, latest = earlierOf(earliest, through), laterOf(latest, through)
	}

	// Separate the healthy mailboxes from the exceptions.
	var healthyTimes []time.Time
	for _, user := range slices.Sorted(maps.Keys(times)) {
		a, through := p.accounts[user], times[user]
		hasFailed := a.err != nil && !a.isUnchanged()
		// A mailbox may trail the most up-to-date one by slowThreshold, plus
		// its backoff between jobs.
		isBehind := through.IsZero() || latest.Sub(through) > slowThreshold+a.backoff
		isException := hasFailed || isBehind || a.mayHaveMoved()
		// If the name has moved, its older mail may be in an exception's
		// mailbox, so leave it out of Healthy.
		hasMoved := a.last.MovedAt.After(earliest)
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

	// A report lists only the first few exceptions, so put those that need
	// fixing ahead of disabled accounts.
	rank := map[bool]int{true: 1}
	slices.SortStableFunc(r.Exceptions, func(a, b Exception) int {
		return cmp.Or(rank[a.IsDisabled]-rank[b.IsDisabled], a.Through.Compare(b.Through))
	})
}
