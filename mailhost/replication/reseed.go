package replication

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// This file repairs a passive mailbox that has lost mail, for example because
// it was restored from a backup. "doveadm sync" can't fill the gaps, since a
// folder never assigns a UID below its UIDNEXT. Instead, we reseed the mailbox:
//
//  1. A job detects the damage and records it in the checkpoint
//     (scheduleReseed).
//  2. The scheduler reports it, and the cluster stops relying on this mailbox.
//  3. The scheduler starts a job with MayReseed set, which moves the whole
//     passive mailbox to an archive directory, where it's kept for a week
//     (archivePassive). A large mailbox first waits for its turn to be copied.
//  4. The next push copies everything from the active server.
//
// Step 3 would discard any mail that exists only on the passive server. The
// rules in sync.go check for that first, and suspend replication if there is
// any. An admin can then have it copied to the active server (see recover.go).
// Nor may step 3 discard the intact version of a message (see conflict.go).

// errReseedPending means that the passive mailbox needs a reseed, which can't
// start until the damage has been reported to the cluster.
var errReseedPending = errors.New("the passive mailbox is damaged and will be reseeded")

// logPassiveDamage logs what's wrong with the passive mailbox, before the
// reseed removes the evidence: how many messages it has lost, and whether its
// folders' counters have gone backward.
func (j *job) logPassiveDamage(found findings) {
	lost := found.lost[j.passive]
	fields := []any{"mailbox", j.user, "rolled_back", found.isRolledBack[j.passive], "missing", len(lost)}
	if len(lost) > 0 {
		fields = append(fields, "first_folder", lost[0].Folder, "first_uid", lost[0].UID)
	}
	j.Logger.Info("found damaged mailbox on the passive server", fields...)
}

// maxReseeds is the number of times that a mailbox can be reseeded, for any
// reason, before it's suspended. Each reseed keeps a full copy of the mailbox
// on disk for a week.
const maxReseeds = 3

const reseedLimitReason = "the passive mailbox was reseeded too often and could fill the disk"

// scheduleReseedOrSuspend schedules a reseed, or suspends the mailbox if it has
// reached maxReseeds. d is how much mail the passive mailbox is missing. It
// always returns an error, which should end the job.
func (j *job) scheduleReseedOrSuspend(d Damage) error {
	if j.checkpoint.Reseeds < maxReseeds {
		return j.scheduleReseed(d)
	}

	j.checkpoint.markDamage(j.passive, d)
	// IsOverReseedLimit makes later jobs stop before they can use any more
	// space. The error mentions cron because the usual cause of repeated damage
	// is a cron job that runs doveadm on both servers.
	j.checkpoint.markOverReseedLimit()
	return j.suspendWithCronHint(reseedLimitReason)
}

// scheduleReseed records that the mailbox needs a reseed. On success, it
// returns errReseedPending to end the job.
func (j *job) scheduleReseed(d Damage) error {
	j.checkpoint.markDamage(j.passive, d)
	j.checkpoint.applyEvent(reseedScheduled)
	if err := j.save(); err != nil {
		return err
	}
	return errReseedPending
}

// beginReseed archives the passive mailbox, unless this job couldn't go on to
// copy the mail again. Until then, a damaged mailbox is better than an empty
// one in a failover.
func (j *job) beginReseed(ctx context.Context, f statusBySide) error {
	var afterArchive statusBySide
	afterArchive[j.active] = f[j.active]
	if err := j.measureInitialSync(ctx, afterArchive); err != nil {
		return err
	}
	if checkDisks(ctx, j.clientOn(j.passive), j.passive.RoleName(j.active)) != nil {
		return errors.New("cannot reseed the damaged passive mailbox") // explainFullDisk adds the reason
	}
	if err := j.suspendOnConflict(ctx); err != nil {
		return err
	}

	j.MayPostpone = false // even if the mailbox has grown by the time it's measured again
	return j.archivePassive(ctx, f[j.active])
}

// repeatFiling keeps a reseed from undoing the user's last moves on the former
// active server, which could put a message back in the trash. filed lists that
// server's copies in the target folders. We don't trust a damaged server enough
// to remove anything, so the active server just copies its own messages there.
func (j *job) repeatFiling(ctx context.Context, f statusBySide, filed copies) error {
	targets := map[string]string{} // by message GUID
	for _, m := range filed {
		if !j.isSpare(m.Folder) && !strings.HasPrefix(m.Folder, j.Prefix+stagingPrefix) {
			targets[m.GUID] = j.restoreTarget(m, f)
		}
	}
	if len(targets) == 0 {
		return nil
	}

	own, err := j.fetchOwnFolders(ctx, []Side{j.active}, indexedFields)
	if err != nil {
		return err
	}
	targetFolder := func(m message) string { return targets[m.GUID] }
	sources := own.filter(func(m message) bool { return m.isLive() && targets[m.GUID] != "" })
	return j.restoreMail(ctx, excludePresent(sources, sources, targetFolder), targetFolder)
}

// archivePassive disconnects any sessions on the passive mailbox and removes
// its UID bump marker, so that any further use shows up as a new marker. It
// then moves the mailbox to an archive directory, counts the reseed, and resets
// the checkpoint so that the next push is an initial sync. The caller must have
// checked for conflicts (see suspendOnConflict).
//
// activeStatus lists the active mailbox's folders. Any other folder from the
// last push is remembered as deleted, so that we can recognize it if a restored
// backup brings it back.
func (j *job) archivePassive(ctx context.Context, activeStatus status) error {
	j.holdPassive(ctx) // this can be slow, so it comes before the roles are confirmed
	if err := j.disconnectAndUnmarkPassive(ctx); err != nil {
		return err
	}
	if err := j.holdLastCopies(ctx); err != nil {
		return fmt.Errorf("cannot keep the mail that only the passive server has: %w", err)
	}
	if err := j.confirmRolesUnchanged(ctx); err != nil { // even a listing can take minutes
		return err
	}

	// The active server may itself be missing mail, if it received only half of
	// a move while it was passive (see unfinished.go). A merge would normally
	// repair that, but an archived mailbox is never merged.
	if err := j.undoUnfinishedPush(ctx); err != nil {
		return err
	}

	if err := j.invalidateQuota(j.passive); err != nil {
		return err
	}

	j.Logger.Warn("archiving damaged mailbox on the passive server before reseeding", "mailbox", j.user)
	j.meter.HasArchived.Store(true)
	paths, err := j.clientOn(j.passive).Archive(ctx)
	if err != nil {
		return err
	}
	if paths != "" {
		server, until := j.hostname(j.passive), time.Now().Add(retention).Format(time.DateOnly)
		j.Logger.Warn("archived the passive mailbox", "mailbox", j.user, "server", server, "path", paths, "kept_until", until)
		j.archiveNote = fmt.Sprintf("The old passive mailbox is kept on %s until %s, in %s", server, until, paths)
	}

	j.checkpoint.recordArchive(activeStatus, time.Now())
	if err := j.save(); err != nil {
		return err
	}
	j.recalculateQuotas(ctx) // there could be a failover before the push ends
	return nil
}
