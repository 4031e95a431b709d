package pair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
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

// These errors mark the failure of a mailbox that no user can work with.
var (
	errDenied   = errors.New("both servers deny the user")
	errUnusable = errors.New("the active server denies the user, or cannot read the mailbox")
)

// markUnused adds errDenied or errUnusable to the error of a job if it applies. The active server decides, because a user who
// works there would miss mail in a failover. A user database that is down has another exit code, and proves nothing.
func (a *account) markUnused(ctx context.Context, err error) error {
	isNeverCopied := a.Activation == 0
	hasFirstCopyFailed := err != nil && isNeverCopied
	mayBeUnused := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) || hasFirstCopyFailed
	if !mayBeUnused {
		return err
	}

	answer := a.on(a.active).CheckUser(ctx)
	isDenied := doveadm.HasExitCode(answer, doveadm.ExitUnknownUser)
	isDeniedByPassive := doveadm.HasExitCode(a.on(a.passive).CheckUser(ctx), doveadm.ExitUnknownUser)

	switch {
	case isDenied && isDeniedByPassive:
		return fmt.Errorf("%w: %w", errDenied, err)
	case isDenied && a.IsOnlyOn[a.passive]:
		// The user was not deleted here, but left behind by a failover.
		return fmt.Errorf("the active server does not know this user, whose mail is on the passive one; create the user on both: %w", err)
	case isDenied:
		return fmt.Errorf("%w: %w", errUnusable, err)
	case answer != nil:
		// The lookup has failed. A user may miss the mail, so the failure counts.
	case isNeverCopied && a.isUnreadable(ctx):
		return fmt.Errorf("%w: %w", errUnusable, err)
	case isDeniedByPassive:
		return fmt.Errorf("the passive server does not know this user; create the user there too: %w", err)
	}
	return err
}

// isUnreadable reports whether the active server answers that it cannot read the mailbox, as for a system user.
func (a *account) isUnreadable(ctx context.Context) bool {
	_, err := a.readStatus(ctx, a.active, "INBOX")
	return errors.As(err, new(*doveadm.Outcome)) && ctx.Err() == nil
}

// synchronizeOrDeny is the work of a job. If a mere check fails, the mailbox keeps its fingerprints, because Dovecot cannot be
// asked about a disabled account, and nothing else shows that it is still complete.
func (a *account) synchronizeOrDeny(ctx context.Context) error {
	if err := a.checkMounts(ctx); err != nil {
		return a.refuseRequest(ctx, a.markUnused(ctx, err))
	}
	if err := a.finishRemoval(ctx); err != nil {
		return err
	}

	// Record vanished files first, because the job may fail before it can compare anything, as on an empty disk.
	isRecorded := a.Passive == a.round.passive && a.Damage == Emptied
	if a.hasVanished && !isRecorded {
		a.markDamage(Emptied)
		if err := a.save(); err != nil {
			return err
		}
	}

	// a.seen has the fingerprints of this round, and a.Fingerprints those with which the mailboxes were last known to be equal. If
	// they match, the job is a mere check. synchronize clears a.Fingerprints, so a failed check must put them back.
	isCheck := a.seen.isKnown() && a.seen == a.Fingerprints
	err := a.markUnused(ctx, a.synchronize(ctx))

	isIntact := a.Damage == Undamaged && !a.isSuspended() && !a.IsUnclaimed
	hasCheckFailed := isCheck && err != nil
	if hasCheckFailed && isIntact {
		a.Fingerprints = a.seen
	}

	// A denial counts as the hourly check, so that a disabled account is not due again in the next round.
	if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
		a.checkedAt = a.began
	}
	if errors.Is(err, errDenied) { // such a name gets no mail
		a.verifiedAt = a.began
	}

	if failure := errors.Join(a.noteUnreplicated(), a.checkRemoval(ctx, err)); failure != nil {
		return failure
	}
	return err
}

// isDisabled reports whether the last job has failed only because the account is not in use.
func (j *job) isDisabled() bool {
	isAbandoned := j.isUnlisted && errors.Is(j.err, errUnusable)
	return errors.Is(j.err, errDenied) || isAbandoned
}

// isUnchanged reports whether the fingerprints show that both servers still have the same mail.
func (j *job) isUnchanged() bool {
	hasFailed := j.err != nil && !j.isDisabled()
	if hasFailed || j.mayHaveMoved() {
		return false
	}
	return j.seen.isKnown() && j.seen == j.last.Fingerprints
}

// hasVanished reports whether the last look has missed the files of the passive mailbox, which had mail.
func (j *job) hasVanished(passive side) bool {
	wasJustSeen := j.hadFiles[passive] && !j.last.needsReseed() // a reseed moves the files away
	hadFiles := j.last.Fingerprints.isKnown() || wasJustSeen
	hadMail := j.last.Folders[local].countMessages() > 0 && j.last.Removal == nil
	isOnlyOnActive := j.seen[passive.other()] != 0 && j.seen[passive] == 0
	return hadFiles && hadMail && isOnlyOnActive
}

// findDamage returns how much of its old mail the passive mailbox is known to lack.
func (j *job) findDamage(passive side) Damage {
	switch {
	case j.hasVanished(passive): // the jobs of a large server need minutes to record this
		return Emptied
	case j.last.Passive == passive:
		return j.last.Damage
	}
	return Undamaged
}

const damageFile = "damage"

// knownDamage makes the earlier times of all mailboxes unknown. A file keeps it, because their checkpoints still have those times.
type knownDamage struct {
	FoundAt   time.Time // when a mailbox last became damaged
	Mailboxes []string  // those that were damaged in the last result, sorted
}

func (d knownDamage) has(user string) bool {
	_, isFound := slices.BinarySearch(d.Mailboxes, user)
	return isFound
}

// updateDamage notes which mailboxes are damaged now. The caller holds p.mu.
func (p *Pair) updateDamage(passive side, now time.Time) {
	found := knownDamage{FoundAt: p.damage.FoundAt}
	for user, j := range p.jobs {
		if j.findDamage(passive) == Undamaged {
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
	if err := store(p.files, damageFile, p.damage); err != nil {
		return fmt.Errorf("cannot record which mailboxes are damaged: %w", err)
	}
	p.storedDamage = p.damage
	return nil
}

// divideMailboxes sets the time, the healthy mailboxes and the exceptions of a result. The caller holds p.mu.
func (p *Pair) divideMailboxes(r *Result, passive side) {
	if p.jobs == nil { // no round has listed the users yet
		return
	}
	p.updateDamage(passive, r.madeAt)

	// Find the time up to which each mailbox is complete.
	times := map[string]time.Time{}
	earliest, latest := r.madeAt, time.Time{}
	for user, j := range p.jobs {
		// The cause of a damage, such as a restored snapshot, may have hit other mailboxes, whose jobs have not run yet.
		through := j.last.Through
		if p.damage.has(user) || through.Before(p.damage.FoundAt) {
			through = time.Time{}
		}
		times[user] = through
		earliest, latest = findEarlier(earliest, through), findLater(latest, through)
	}

	// Sort each mailbox into the healthy ones or the exceptions.
	var healthyTimes []time.Time
	for _, user := range slices.Sorted(maps.Keys(times)) {
		j, through := p.jobs[user], times[user]
		hasFailed := j.err != nil && !j.isUnchanged()
		// A mailbox may lag behind the most recent one by patience, plus the pause that it must keep between its jobs.
		isBehind := through.IsZero() || latest.Sub(through) > patience+j.pause
		isException := hasFailed || isBehind || j.mayHaveMoved()
		hasMoved := j.last.MovedAt.After(earliest) // its earlier mail may be in an exception, so it is not spared
		through = p.limitToVerified(j, through, earliest)

		switch {
		case isException && hasMoved:
			r.Exceptions = append(r.Exceptions, Exception{Mailbox: user, Through: earliest, IsDisabled: j.isDisabled()})
		case isException:
			r.Exceptions = append(r.Exceptions, Exception{Mailbox: user, Through: through, IsDisabled: j.isDisabled()})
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
