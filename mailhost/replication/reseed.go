package replication

import (
	"context"
	"errors"
	"time"
)

// This file repairs a passive mailbox that has lost mail, for example by a restored backup. "doveadm sync" cannot fill the holes,
// because a folder never gives out a UID below its UIDNext. So the mailbox gets a reseed:
//
//  1. A job finds the damage, and notes it in the checkpoint (scheduleReseed).
//  2. The scheduler reports the damage. The boundary then no longer relies on this mailbox.
//  3. A later job moves the whole passive mailbox to another directory, where it stays for keepTime (archivePassive).
//  4. The next push, which is "doveadm sync" from the active server to the passive one, copies everything.
//
// Step 3 would discard mail that only the passive mailbox has. So if there is such mail, the mailbox is suspended instead, until an
// administrator decides (order.go). A recovery then copies that mail to the active server before step 3 (recover.go).

// errReseedPending means that a damaged mailbox waits until the boundary has got a report about the damage.
var errReseedPending = errors.New("the passive mailbox is damaged and will be reseeded")

// logPassiveDamage logs the damage of the passive mailbox, because its reseed hides the damage.
func (j *job) logPassiveDamage(found findings) {
	lost := found.lost[j.passive]
	fields := []any{"mailbox", j.user, "rolled_back", found.isRolledBack[j.passive], "missing", len(lost)}
	if len(lost) > 0 {
		fields = append(fields, "first_folder", lost[0].Folder, "first_uid", lost[0].UID)
	}
	j.Logger.Info("found damaged mailbox on the passive server", fields...)
}

// reseedsMax limits the reseeds of a mailbox, whatever their cause, because each keeps the whole mailbox for a week.
const reseedsMax = 3

const overLimit = "the passive mailbox was reseeded too often and could fill the disk"

// reseedWithinLimit schedules a reseed, or suspends the mailbox after reseedsMax of them. Its error ends the job.
func (j *job) reseedWithinLimit(d Damage) error {
	if j.last.Reseeds < reseedsMax {
		return j.scheduleReseed(d)
	}

	j.last.markDamage(j.passive, d)
	j.last.noteOverLimit()
	return j.suspendWithCronHint(overLimit)
}

// scheduleReseed records that the mailbox needs a reseed. It returns errReseedPending, which ends the job.
func (j *job) scheduleReseed(d Damage) error {
	j.last.markDamage(j.passive, d)
	j.last.advance(reseedScheduled)
	if err := j.save(); err != nil {
		return err
	}
	return errReseedPending
}

// archivePassive ends the sessions in the passive mailbox, and moves it away. remaining is the status of the active one.
func (j *job) archivePassive(ctx context.Context, remaining status) error {
	if err := j.releasePassive(ctx); err != nil {
		return err
	}
	if err := j.undoUnfinishedPush(ctx); err != nil {
		return err
	}

	j.Logger.Warn("archiving damaged mailbox on the passive server before reseeding", "mailbox", j.user)
	if err := j.on(j.passive).Archive(ctx); err != nil {
		return err
	}

	j.last.recordArchive(remaining, time.Now())
	return j.save()
}
