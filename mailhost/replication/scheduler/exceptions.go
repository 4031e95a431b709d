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
// as exceptions with their own times. A mailbox is an exception if its last job
// failed, or if it's damaged, was never synced or is far behind.
//
// A disabled account's jobs always fail, so we overlook that failure as long as
// its fingerprints show that it's still in sync.
//
// A username can also move, meaning that it's pointed at a different mailbox,
// as when an alias is reassigned (see verify.go). While we suspect a move but
// have yet to check (mayHaveMoved), the mailbox is an exception.

// Exception is a mailbox that isn't covered by a [Result]'s data-through time.
type Exception struct {
	Mailbox    string
	Through    time.Time // this mailbox's own data-through time; zero if unknown
	IsDisabled bool
}

// isDisabled reports whether the last job failed only because the account isn't
// in use. Either both servers reject the user (Denied), or Dovecot no longer
// lists the user and the active server can't open the mailbox (Unusable).
func (a *account) isDisabled() bool {
	isAbandoned := a.isUnlisted && a.state == replication.Unusable
	return a.state == replication.Denied || isAbandoned
}

// isUnchanged reports whether the fingerprints show that the mailbox is still
// in sync. Unlike matchesCheckpoint, it also requires that no delivery is in
// progress, since that could still add a message without changing them.
func (a *account) isUnchanged() bool { return a.matchesCheckpoint() && !a.fingerprints.IsDelivering() }

// matchesCheckpoint reports whether the latest survey found the fingerprints
// that were recorded when the mailbox was last in sync. A match proves nothing,
// so the result is false, if the last job failed for an enabled account, or if
// the username may have moved.
func (a *account) matchesCheckpoint() bool {
	hasUnexpectedError := a.err != nil && !a.isDisabled()
	if hasUnexpectedError || a.mayHaveMoved() {
		return false
	}
	return a.fingerprints.IsKnown() && a.fingerprints == a.checkpoint.Fingerprints
}

// hasVanished reports whether the last survey found that a non-empty mailbox's
// files have disappeared from the passive server, which shows up as a zero
// fingerprint there.
func (a *account) hasVanished(passive side) bool {
	// The passive server used to have the files if the checkpoint has
	// fingerprints for both servers (IsKnown), or if a survey has found them
	// since the last successful job.
	wasSeenSinceJob := a.hadFiles[passive] && !a.checkpoint.NeedsReseed // a reseed moves the files away on purpose
	hadFiles := a.checkpoint.Fingerprints.IsKnown() || wasSeenSinceJob
	// The message counts date from the last verified sync, when the servers
	// matched, so either side's will do.
	hadMail := a.checkpoint.Copies[local].Messages > 0 && !a.checkpoint.IsBeingRemoved
	isOnlyOnActive := a.fingerprints[passive.Other()] != 0 && a.fingerprints[passive] == 0
	return hadFiles && hadMail && isOnlyOnActive
}

// passiveDamage returns how much of its old mail the mailbox is known to be
// missing on the passive server.
func (a *account) passiveDamage(passive side) replication.Damage {
	if a.hasVanished(passive) { // don't wait for a job to record it, which can take minutes on a large server
		return replication.Emptied
	}
	if a.isRunning && a.meter.HasArchived.Load() { // the reseed may take hours
		return replication.Emptied
	}
	return a.checkpoint.Copies[passive].Damage
}

// isReseeding reports whether an Emptied passive mailbox was archived, as
// opposed to lost.
func (a *account) isReseeding(passive side) bool {
	return a.meter.HasArchived.Load() || !a.checkpoint.Copies[passive].IsRecorded
}

// damageFile is the state file that stores a knownDamage.
const damageFile = "damage"

// knownDamage records which mailboxes are damaged on the passive server, and
// when the latest was found. Whatever caused that damage may have affected
// other mailboxes, so every data-through time before FoundAt is invalid. The
// mailboxes' checkpoints still contain those times, so we save knownDamage to
// avoid trusting them again after a restart.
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

// storeDamage writes p.damage to damageFile if it has changed. It's called at
// the end of a round, before reporting to the cluster. Jobs don't use p.damage,
// so no lock is needed.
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

// classifyMailboxes divides the mailboxes into r.Healthy and r.Exceptions. It
// sets r.Through to the earliest data-through time of those that aren't
// exceptions, or leaves it zero if there are none. It also sets
// p.hasExceptions, which makes checkUsers verify the mailboxes' paths. p.mu
// must be held.
func (p *Pair) classifyMailboxes(r *Result, passive side) {
	if p.accounts == nil { // the users haven't been listed yet
		return
	}
	p.updateDamage(passive, r.summarizedAt)
	p.followOwners()

	// Find each mailbox's data-through time. earliest starts at the current
	// time (r.summarizedAt) and covers them all, including the exceptions, so
	// whichever mailbox a name points to is in sync up to then. It's zero if
	// any time is unknown.
	times := map[string]time.Time{}
	earliest, latest := r.summarizedAt, time.Time{}
	for user, a := range p.accounts {
		// Distrust times from before the latest damage. Its cause, such as a
		// snapshot restore, may also have affected mailboxes that we haven't
		// checked since.
		through := a.checkpoint.Through
		if p.damage.has(user) || through.Before(p.damage.FoundAt) {
			through = time.Time{}
		}
		times[user] = through
		earliest, latest = earlierOf(earliest, through), laterOf(latest, through)
	}

	var healthyTimes []time.Time
	for _, user := range slices.Sorted(maps.Keys(times)) {
		a, through := p.accounts[user], times[user]
		// After a failed job, only a disabled account can still be unchanged.
		// An alias also fails with its owner, and a disabled one only then.
		owner := cmp.Or(p.ownerOf(a), a)
		hasFailed := a.err != nil && !a.isDisabled() || owner.err != nil && !owner.isUnchanged()
		// A mailbox may trail the most up-to-date one by slowThreshold, plus
		// the time that we deliberately wait between its jobs.
		isBehind := through.IsZero() || latest.Sub(through) > slowThreshold+owner.backoff
		isException := hasFailed || isBehind || a.mayHaveMoved()
		hasMoved := a.checkpoint.MovedAt.After(earliest)
		// Only vouch for a name up to when we last checked which mailbox it
		// points to, or up to earliest if that's later.
		through = p.limitToVerified(a, through, earliest)

		// A name that has moved since earliest may have had mail delivered to a
		// mailbox that's behind, so a failover must resubmit its mail from
		// earliest. If it isn't an exception, we arrange that by leaving it out
		// of r.Healthy too. For a name in neither list, the cluster uses the
		// oldest time in r. That's always earliest, because every mailbox's
		// time goes into either r.Through or an exception.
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

	// A report names only the first few exceptions, so sort those that need
	// fixing (rank 0) ahead of disabled accounts (rank 1), and then the
	// furthest behind first.
	rank := map[bool]int{true: 1}
	slices.SortStableFunc(r.Exceptions, func(a, b Exception) int {
		return cmp.Or(rank[a.IsDisabled]-rank[b.IsDisabled], a.Through.Compare(b.Through))
	})
}
