package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
	"mailraft/mailhost/userfiles"
)

// When admins remove a user, they usually delete the mail on the active server
// but not on the passive one, where it would go to whoever gets the address
// next. To prevent that, we archive the passive mailbox, list it in
// RemovedUsersFile and delete it after removedUserRetention.
//
// The passive mailbox may be the last copy of that mail, so a user only counts
// as removed if all of the following hold:
//
//  1. Both servers report the user as unknown. That isn't enough by itself,
//     because Dovecot says the same about a disabled account.
//  2. The active server used to have the mail, and no longer does.
//  3. The mail didn't disappear along with most other mailboxes, which would
//     suggest a lost disk.
//  4. No username that's still in use resolves to the passive mailbox.
//
// An account that's disabled after its mailbox was lost meets these conditions
// too. If we knew of missing mail, we therefore keep the archive until an admin
// deletes it.
//
// Dovecot can't tell us where an unknown user's mail is, so we rely on
// checkpoint.Storage. Removals are only detected if fingerprints are in use.

const (
	removedUserRetention = 30 * 24 * time.Hour
	// RemovedUsersFile is the state file that lists removed users' archived mailboxes.
	RemovedUsersFile = "removed"
)

// RemovedMailbox describes a removed user's archived mailbox.
type RemovedMailbox struct {
	User     string    `json:"User"`
	Server   string    `json:"Server"`   // hostname of the server that has the archive
	Path     string    `json:"Path"`     // archive directory on that server
	DeleteAt time.Time `json:"DeleteAt"` // zero if IsKept is set
	// IsKept means that the mailbox was suspended, wiped or had quarantined
	// mail, so only an administrator can have the archive deleted.
	IsKept bool `json:"IsKept"`
}

// removal holds everything needed to archive a mailbox and later delete it.
type removal struct {
	RemovedMailbox
	Storage    userfiles.Storage `json:"Storage"`
	Side       Side              `json:"Side"`
	Activation uint64            `json:"Activation"` // activation in which Side was passive
	// DetectedAt is the Unix time, in seconds, at which the job that detected
	// the removal started. It's appended to the names of the archived files,
	// and has nothing to do with a message's stamp.
	DetectedAt int64 `json:"Stamp"`
}

// archiveIfUserRemoved archives the passive mailbox if the user has been
// removed, according to the conditions at the top of this file. It runs at the
// end of a job, and jobErr is that job's error. It only returns errors of its
// own, never jobErr.
func (j *job) archiveIfUserRemoved(ctx context.Context, jobErr error) error {
	isUnknownOnBoth := errors.Is(jobErr, errDeniedOnBoth)

	// If we archived this mailbox earlier and a server knows the user again, the
	// name has been reused. Archiving already reset the checkpoint, so
	// recordNewOwner only has to clear IsRemoved.
	if j.checkpoint.IsRemoved && !isUnknownOnBoth {
		if jobErr != nil && !j.isKnownOnEitherServer(ctx) {
			return nil // an unrelated failure, such as an unreachable peer
		}
		j.checkpoint.recordNewOwner()
		return j.save()
	}

	switch {
	case jobErr == nil:
		// The mailbox works, so any lost files are back.
		return j.saveMassLossAt(time.Time{})
	case j.IsMissingMostMailboxes && j.checkpoint.MassLossAt.IsZero():
		// The scheduler has found most of the active server's mailboxes
		// missing, so it may have lost a disk. Setting MassLossAt rules out a
		// removal until this mailbox's files have reappeared (condition 3).
		return j.saveMassLossAt(time.Now())
	case !isUnknownOnBoth || !j.mayBeRemoved():
		return nil
	}

	// An error here proves nothing. Don't report it either, because the account
	// may just be disabled, which shouldn't cause a warning.
	isGone, err := j.isMailGone(ctx, j.active)
	switch {
	case err != nil:
		return nil
	case !isGone:
		// The active server still has the mail, so it wasn't lost with a disk,
		// and the account is disabled rather than removed.
		return errors.Join(j.saveMassLossAt(time.Time{}), j.checkDisabledAccountFiles(ctx))
	case !j.checkpoint.MassLossAt.IsZero() || j.IsUsedByOtherAccount():
		// Condition 3 or 4 doesn't hold, so keep the passive mailbox.
		return nil
	}
	return j.beginUserRemoval(ctx)
}

// isKnownOnEitherServer reports whether at least one server confirms that the
// user exists.
func (j *job) isKnownOnEitherServer(ctx context.Context) bool {
	return j.clientOn(j.active).CheckUser(ctx) == nil || j.clientOn(j.passive).CheckUser(ctx) == nil
}

// checkDisabledAccountFiles marks the passive mailbox as damaged if a disabled
// account's mail is gone from that server. No job can copy it again while the
// account is disabled. If the servers then swapped roles, the missing mail
// would look like a removal, and we'd delete the last copy.
//
// The scheduler usually notices the missing files first (Request.HasPassiveVanished),
// but not if it has no earlier fingerprints or the active server has lost its
// indexes.
func (j *job) checkDisabledAccountFiles(ctx context.Context) error {
	// A nonzero fingerprint means that the scheduler has just seen the files.
	if j.Fingerprints[j.passive] != 0 {
		return nil
	}
	if isGone, err := j.isMailGone(ctx, j.passive); err != nil || !isGone {
		return nil // the next job will check again
	}

	j.checkpoint.markDamage(j.passive, Emptied)
	return j.save()
}

// saveMassLossAt saves the time at which the mailbox may have been lost along with a
// disk. The zero time clears it.
func (j *job) saveMassLossAt(at time.Time) error {
	if at.Equal(j.checkpoint.MassLossAt) {
		return nil
	}
	j.checkpoint.setMassLossAt(at)
	return j.save()
}

// mayBeRemoved reports whether missing files on the active server could be
// taken as proof that the user was removed.
func (j *job) mayBeRemoved() bool {
	isLocated := j.checkpoint.Storage[Local].Owner != "" && j.checkpoint.Storage[Peer].Owner != ""
	if !j.UsesFingerprints || !isLocated {
		return false
	}
	if j.matchesRecordedFingerprints() {
		return false // the files are unchanged on both servers, so the account is just disabled
	}

	// Only trust missing files if the active server is known to have had them.
	// If Through is zero, that server may have lost the files, or never
	// received them, while it was passive.
	//
	// The passive server must also be seeded. Otherwise, it may be missing the
	// volume that holds the mailbox we're about to archive.
	return !j.checkpoint.Through.IsZero() && j.IsPassiveSeeded
}

// isMailGone reports whether the mailbox's directory has been deleted on server
// s. A directory that used to contain mail and is now empty also counts. That's
// because Dovecot may still have the user in its cache, in which case our own
// commands recreate the directory.
func (j *job) isMailGone(ctx context.Context, s Side) (bool, error) {
	content, err := j.clientOn(s).Server.InspectRemovedUser(ctx, j.checkpoint.Storage[s])
	isEmptied := content == userfiles.HasNoMail && j.checkpoint.Folders[s].countMessages() > 0
	return content == userfiles.IsMissing || isEmptied, err
}

// beginUserRemoval archives the passive mailbox. It saves the decision first, so
// that it still applies if the username is reused before the files are moved.
func (j *job) beginUserRemoval(ctx context.Context) error {
	if err := j.confirmRolesUnchanged(ctx); err != nil {
		return err
	}

	r := removal{Storage: j.checkpoint.Storage[j.passive], Side: j.passive, Activation: j.activation, DetectedAt: j.Began.Unix()}
	r.User, r.Server = j.user, j.hostname(j.passive)

	// An alias's checkpoint doesn't record the state of the mailbox.
	s := j.checkpoint.summarize(j.user)
	if s.AliasOf != "" {
		s = ReadSummary(j.Files, s.AliasOf)
	}
	r.IsKept = s.IsSuspended || s.Quarantined > 0 || s.Lost > 0

	j.checkpoint.beginUserRemoval(r)
	if err := j.save(); err != nil {
		return err
	}
	return j.finishUserRemoval(ctx)
}

// finishUserRemoval completes a pending removal, if there is one. It archives
// the mailbox, lists it in RemovedUsersFile and resets the checkpoint. Every
// job calls it before syncing, in case an earlier attempt failed, so a new
// owner's mail is never pushed into the old mailbox.
func (j *job) finishUserRemoval(ctx context.Context) error {
	if j.checkpoint.Removal == nil {
		return nil
	}
	r := *j.checkpoint.Removal

	// If there has been a failover since the decision, the old mailbox may have
	// been active, so check that the user is still unknown. If the username was
	// reused, the mailbox may hold the only copy of the new owner's mail, so
	// recordNewOwner cancels the removal.
	if r.Activation != j.activation {
		lookupErr := j.clientOn(r.Side).CheckUser(ctx)
		if lookupErr == nil {
			j.Logger.Warn("a removed username was reused, but its old mailbox may still exist", "mailbox", j.user)
			j.checkpoint.recordNewOwner()
			return j.save()
		}
		if !doveadm.HasExitCode(lookupErr, doveadm.ExitUnknownUser) {
			return lookupErr
		}
	}

	// After a failover, the cluster resubmits recent mail, which could give the
	// previous owner's mail to a new one. Tell both servers to discard anything
	// accepted before the removal.
	for _, s := range BothSides {
		if err := j.clientOn(s).RecordRemoval(ctx, r.DetectedAt); err != nil {
			return fmt.Errorf("cannot record the user's removal: %w", err)
		}
	}

	var err error
	if r.Path, err = j.clientOn(r.Side).Server.RetireRemovedUser(ctx, r.Storage, r.DetectedAt); err != nil {
		return fmt.Errorf("cannot archive removed user's mailbox on %s: %w", r.Server, err)
	}

	// An empty path means that there was no mail to archive.
	if r.Path != "" {
		if !r.IsKept {
			r.DeleteAt = time.Now().Add(removedUserRetention)
		}
		j.Logger.Warn("archived removed user's mailbox", "mailbox", j.user, "server", r.Server, "path", r.Path, "expires", !r.IsKept)
		if err := j.updateRemoved(func(all []removal) []removal { return append(slices.DeleteFunc(all, r.isSame), r) }); err != nil {
			return err
		}
	}

	j.checkpoint.recordUserRemoval()
	return errors.Join(j.save(), j.Files.Remove(ledgerFileName(j.user))) // Dovecot may keep listing the name
}

func (r removal) isSame(o removal) bool { return r.User == o.User && r.DetectedAt == o.DetectedAt }

func (s *Site) updateRemoved(change func([]removal) []removal) error {
	s.removedMu.Lock()
	defer s.removedMu.Unlock()
	return statedir.Store(s.Files, RemovedUsersFile, change(statedir.Load[[]removal](s.Files, RemovedUsersFile)))
}

// DeleteRemoved deletes removed users' archived mailboxes once their DeleteAt
// time has passed. The scheduler calls it periodically. Failures are logged,
// and are retried on the next call.
func (s *Site) DeleteRemoved(ctx context.Context) {
	for _, r := range statedir.Load[[]removal](s.Files, RemovedUsersFile) {
		if r.IsKept || time.Now().Before(r.DeleteAt) {
			continue
		}

		err := ServerFor(s.Servers, r.Side).EraseRemovedUser(ctx, r.Storage, r.DetectedAt)
		if err == nil {
			err = s.updateRemoved(func(all []removal) []removal { return slices.DeleteFunc(all, r.isSame) })
		}
		if err != nil {
			s.Logger.Warn("cannot delete removed user's mailbox, will retry", "server", r.Server, "path", r.Path, "error", err)
		}
	}
}

// ExpireKept has the next call to [Site.DeleteRemoved] delete user's archives
// that are marked IsKept, and returns their number.
func (s *Site) ExpireKept(user string) (count int, err error) {
	err = s.updateRemoved(func(all []removal) []removal {
		for i, r := range all {
			if r.User == user && r.IsKept {
				all[i].IsKept, all[i].DeleteAt = false, time.Now()
				count++
			}
		}
		return all
	})
	return count, err
}

// ListRemoved returns the archived mailboxes recorded in dir, oldest first.
func ListRemoved(dir statedir.Files) (list []RemovedMailbox) {
	for _, r := range statedir.Load[[]removal](dir, RemovedUsersFile) {
		list = append(list, r.RemovedMailbox)
	}
	return list
}
