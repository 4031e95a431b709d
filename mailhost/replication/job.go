package replication

import (
	"context"
	"errors"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
)

// job holds the state for handling one Request. The rules in sync.go decide
// which steps it runs.
type job struct {
	mailAccess
	Request
	// checkpoint belongs to the Mailbox. Changes stay in memory until save is called.
	checkpoint  *checkpoint
	result      Result // partly filled in as the job runs; Replicate sets the rest
	archiveNote string // tells an admin where this job archived the passive mailbox, if it did

	// These fields are set again on each attempt.
	isRetry       bool         // an earlier attempt in this job failed
	hiddenStatus  statusBySide // status of the folders that users can't see: RemovedFolder and the quarantine folders
	subscriptions string       // folder subscriptions on the active server
}

func (m *Mailbox) newJob(r Request) *job {
	a := mailAccess{Site: m.site, user: m.user, activation: r.Activation, active: r.Active, passive: r.Active.Other(), meter: r.Meter}
	// Estimate the mailbox's size from the checkpoint.
	a.updateIsLarge(m.checkpoint.Folders)

	return &job{mailAccess: a, Request: r, checkpoint: &m.checkpoint}
}

// run checks that the mailbox's disks are mounted, applies the sync rules, and
// updates the checkpoint and result based on the outcome.
func (j *job) run(ctx context.Context) error {
	// Keep what the scheduler has learned since the last job: how recently the
	// mailbox was in sync, and where the peer says it's stored.
	j.checkpoint.recordObservations(j.Through, j.PeerLocation)

	// If an administrator is waiting for this job, send them the error too.
	if err := j.checkMounts(ctx); err != nil {
		return j.failAnyAdminRequest(ctx, j.explainAccountError(ctx, err))
	}
	// An earlier job may have found that the user was removed but failed to
	// archive the mailbox.
	if err := j.finishUserRemoval(ctx); err != nil {
		return err
	}

	// If the scheduler saw that the passive mailbox's files are gone, record
	// that it has lost all its mail (Emptied). Do that now, because on an empty
	// disk the job may fail before it can compare anything. checkpoint.Passive
	// is the server that the recorded damage applies to, which may no longer be
	// the passive one.
	isDamageRecorded := j.checkpoint.Passive == j.passive && j.checkpoint.Damage == Emptied
	if j.HasPassiveVanished && !isDamageRecorded {
		j.checkpoint.markDamage(j.passive, Emptied)
		if err := j.save(); err != nil {
			return err
		}
	}

	// If the fingerprints are unchanged, this job is only a routine check. Test
	// that now, because synchronize starts by clearing the recorded ones.
	isRoutineCheck := j.matchesRecordedFingerprints()
	err := j.explainAccountError(ctx, j.synchronize(ctx))
	if !j.IsSwitching { // users are locked out during a switchover
		j.recalculateQuotas(ctx)
	}

	// If a routine check failed, put the fingerprints back, because the files
	// haven't changed since they were last in sync. For a disabled account,
	// that's the only way to know that the two servers still match. Leave them
	// cleared if the mailbox has a known problem, so that the scheduler doesn't
	// skip it.
	isIntact := j.checkpoint.Damage == Undamaged && !j.checkpoint.isSuspended() && !j.checkpoint.IsBumpMissing
	hasCheckFailed := isRoutineCheck && err != nil
	if hasCheckFailed && isIntact {
		j.checkpoint.setFingerprints(j.Fingerprints)
	}

	// If Dovecot doesn't know the user, there are no paths to look up. Report
	// the lookup as done (IsLocated), or the scheduler would check a disabled
	// account again immediately.
	if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
		j.result.IsLocated = true
		_ = j.pruneDisabledLedger() // the next check will try again
	}
	// If both servers deny the user, no mail can be arriving at a path that the
	// scheduler isn't watching, which is all that IsPathVerified promises.
	if errors.Is(err, errDeniedOnBoth) {
		j.result.IsPathVerified = true
		if err := j.yieldToOwner(ctx, false /* isLossAccepted */); err != nil {
			return err
		}
	}

	// Whether or not the job succeeded, record what it showed. In particular,
	// errDeniedOnBoth may mean that the user was removed.
	if recordErr := errors.Join(j.recordUnreplicated(), j.archiveIfUserRemoved(ctx, err)); recordErr != nil {
		return recordErr
	}
	return err
}

func (j *job) matchesRecordedFingerprints() bool {
	return j.Fingerprints.IsKnown() && j.Fingerprints == j.checkpoint.Fingerprints
}

// recordUnreplicated records that only the active server has the mail, so that
// an administrator is warned before removing that server. That's the case if no
// push has ever been verified or the passive server has lost everything. If
// IsOnlyOn is already set for either side, it's left alone: after a failover,
// the mail is still only on the server that used to be active. Only a verified
// push clears the flag.
func (j *job) recordUnreplicated() error {
	isMissingAll := j.checkpoint.PushActivation == 0 || j.checkpoint.Damage == Emptied
	if !isMissingAll || j.checkpoint.IsOnlyOn != [2]bool{} || j.checkpoint.AliasOf != "" {
		return nil
	}

	j.checkpoint.markOnlyOn(j.active)
	return j.save()
}

// warnOnError logs a failure of optional work, such as freeing disk space, which
// must never keep mail from being replicated.
func (j *job) warnOnError(ctx context.Context, message string, err error) {
	if err != nil && ctx.Err() == nil {
		j.Logger.Warn(message, "mailbox", j.user, "error", err)
	}
}

// save writes the checkpoint to disk.
func (j *job) save() error { return statedir.Store(j.Files, checkpointFileName(j.user), j.checkpoint) }
