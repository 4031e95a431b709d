package replication

import (
	"context"
	"errors"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
)

// job holds the state for handling one Request. The rules in sync.go decide
// which steps it runs, such as a push (push.go), a merge (merge.go) or
// preparing for an initial sync (initialsync.go).
type job struct {
	account
	Request
	// checkpoint belongs to the Mailbox. Changes stay in memory until save is called.
	checkpoint *checkpoint
	result     Result // partly filled in as the job runs; Replicate sets the rest

	// These fields are set again on each attempt.
	isRetry    bool    // an earlier attempt in this job failed
	hidden     folders // status of the folders that users can't see: RemovedFolder and the quarantine folders
	subscribed string  // folder subscriptions on the active server
}

func (m *Mailbox) newJob(r Request) *job {
	a := account{Site: m.site, user: m.user, activation: r.Activation, active: r.Active, passive: r.Active.Other(), meter: r.Meter}
	a.recordSize(m.checkpoint.Folders)

	return &job{account: a, Request: r, checkpoint: &m.checkpoint}
}

// run checks that the mailbox's disks are mounted, applies the sync rules, and
// updates the checkpoint and result based on the outcome.
func (j *job) run(ctx context.Context) error {
	j.checkpoint.recordObservations(j.Through, j.PeerLocation)

	if err := j.checkMounts(ctx); err != nil {
		return j.failAdminRequest(ctx, j.explainAccountError(ctx, err))
	}
	if err := j.finishRemoval(ctx); err != nil {
		return err
	}

	// If the scheduler saw that the passive mailbox's files are gone, record
	// that damage up front. The job may fail before it can compare anything,
	// for example on an empty disk.
	isDamageRecorded := j.checkpoint.Passive == j.passive && j.checkpoint.Damage == Emptied
	if j.HasPassiveVanished && !isDamageRecorded {
		j.checkpoint.markDamage(j.passive, Emptied)
		if err := j.save(); err != nil {
			return err
		}
	}

	// With unchanged fingerprints, this job is only a routine check. Test that
	// now, because synchronize starts by clearing the recorded ones.
	isRoutineCheck := j.matchesRecordedFingerprints()
	err := j.explainAccountError(ctx, j.synchronize(ctx))

	// If a routine check failed, put the fingerprints back, unless the mailbox
	// has a known problem. Dovecot can't be queried about a disabled account,
	// so they're our only evidence that its mailbox is still in sync.
	isIntact := j.checkpoint.Damage == Undamaged && !j.checkpoint.isSuspended() && !j.checkpoint.IsBumpMissing
	hasCheckFailed := isRoutineCheck && err != nil
	if hasCheckFailed && isIntact {
		j.checkpoint.setFingerprints(j.Seen)
	}

	// If Dovecot doesn't know the user, there are no paths to look up. Report
	// the lookup as done, or the scheduler would check a disabled account again
	// immediately.
	if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
		j.result.IsLocated = true
	}
	if errors.Is(err, errDenied) { // neither server knows the user, so no mail can arrive at a path that we aren't watching
		j.result.IsVerified = true
	}

	if recordErr := errors.Join(j.recordUnreplicated(), j.checkRemoval(ctx, err)); recordErr != nil {
		return recordErr
	}
	return err
}

// matchesRecordedFingerprints reports whether the request's fingerprints match
// those recorded when the mailboxes were last known to be equal.
func (j *job) matchesRecordedFingerprints() bool {
	return j.Seen.IsKnown() && j.Seen == j.checkpoint.Fingerprints
}

// recordUnreplicated records that only the active server has the mail, if no
// push has ever been verified or the passive server has lost everything. It
// leaves an existing IsOnlyOn flag alone, because the mail stays where it is in
// a failover. Only a verified push clears the flag.
func (j *job) recordUnreplicated() error {
	isMissingAll := j.checkpoint.Activation == 0 || j.checkpoint.Damage == Emptied
	if !isMissingAll || j.checkpoint.IsOnlyOn != [2]bool{} {
		return nil
	}

	j.checkpoint.markOnlyOn(j.active)
	return j.save()
}

// save writes the checkpoint to disk.
func (j *job) save() error { return statedir.Store(j.Files, checkpointFileName(j.user), j.checkpoint) }
