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
	last   *checkpoint
	result Result // partly filled in as the job runs; Replicate sets the rest

	// These fields are set again on each attempt.
	isRetry    bool    // an earlier attempt failed
	hidden     folders // status of RemovedFolder and the quarantine folders
	subscribed string  // folder subscriptions on the active server
}

func (m *Mailbox) newJob(r Request) *job {
	a := account{Site: m.site, user: m.user, activation: r.Activation, active: r.Active, passive: r.Active.Other(), meter: r.Meter}
	a.recordSize(m.last.Folders)

	return &job{account: a, Request: r, last: &m.last}
}

// run checks that the mailbox's disks are mounted, applies the sync rules, and
// updates the checkpoint and result based on the outcome.
func (j *job) run(ctx context.Context) error {
	j.last.recordObservations(j.Through, j.PeerLocation)

	if err := j.checkMounts(ctx); err != nil {
		return j.failAdminRequest(ctx, j.markUnused(ctx, err))
	}
	if err := j.finishRemoval(ctx); err != nil {
		return err
	}

	// Record missing files up front, because the job may fail before it can
	// compare anything, for example on an empty disk.
	isRecorded := j.last.Passive == j.passive && j.last.Damage == Emptied
	if j.HasVanished && !isRecorded {
		j.last.markDamage(j.passive, Emptied)
		if err := j.save(); err != nil {
			return err
		}
	}

	isCheck := j.hasKnownFingerprints()
	err := j.markUnused(ctx, j.synchronize(ctx))

	// If the job was only a routine check and it failed, restore the
	// fingerprints. Dovecot can't be queried about a disabled account, so
	// they're our only evidence that its mailbox is still in sync.
	isIntact := j.last.Damage == Undamaged && !j.last.isSuspended() && !j.last.IsBumpMissing
	hasCheckFailed := isCheck && err != nil
	if hasCheckFailed && isIntact {
		j.last.setFingerprints(j.Seen)
	}

	// Count a denied user as checked, so that a disabled account isn't due
	// again immediately.
	if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
		j.result.IsLocated = true
	}
	if errors.Is(err, errDenied) { // a denied user can't receive mail
		j.result.IsVerified = true
	}

	if recordErr := errors.Join(j.recordUnreplicated(), j.checkRemoval(ctx, err)); recordErr != nil {
		return recordErr
	}
	return err
}

// hasKnownFingerprints reports whether the request's fingerprints match those
// recorded when the mailboxes were last known to be equal.
func (j *job) hasKnownFingerprints() bool { return j.Seen.IsKnown() && j.Seen == j.last.Fingerprints }

// recordUnreplicated records that only the active server has the mail, if the
// passive server never received it or has lost it all. The flag survives
// failovers until a push succeeds.
func (j *job) recordUnreplicated() error {
	isMissingAll := j.last.Activation == 0 || j.last.Damage == Emptied
	if !isMissingAll || j.last.IsOnlyOn != [2]bool{} {
		return nil
	}

	j.last.markOnlyOn(j.active)
	return j.save()
}

// save writes the checkpoint to disk.
func (j *job) save() error { return statedir.Store(j.Files, checkpointFileName(j.user), j.last) }
