package replication

import (
	"context"
	"errors"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
)

// job is the work for one Request, and ends with it. The rules in sync.go decide
// which steps to run, such as a push (push.go), a merge (merge.go) or the
// preparation of a first copy (firstcopy.go).
type job struct {
	account
	Request
	last   *checkpoint
	result Result // the fields that the work sets on its way

	// Each attempt begins anew with these.
	isRetry    bool    // an earlier attempt has failed
	hidden     folders // the status of RemovedFolder and of the quarantine
	subscribed string  // the subscriptions on the active server
}

func (m *Mailbox) newJob(r Request) *job {
	a := account{Site: m.site, user: m.user, activation: r.Activation, active: r.Active, passive: r.Active.Other(), meter: r.Meter}
	a.noteSize(m.last.Folders)

	return &job{account: a, Request: r, last: &m.last}
}

// run applies the rules, unless the mailbox is out of reach, and then draws the conclusions from their error.
func (j *job) run(ctx context.Context) error {
	j.last.noteWatched(j.Through, j.PeerLocation)

	if err := j.checkMounts(ctx); err != nil {
		return j.refuseOrder(ctx, j.markUnused(ctx, err))
	}
	if err := j.finishRemoval(ctx); err != nil {
		return err
	}

	// Record vanished files first, because the job may fail before it can compare anything, as on an empty disk.
	isRecorded := j.last.Passive == j.passive && j.last.Damage == Emptied
	if j.HasVanished && !isRecorded {
		j.last.markDamage(j.passive, Emptied)
		if err := j.save(); err != nil {
			return err
		}
	}

	isCheck := j.hasKnownFingerprints()
	err := j.markUnused(ctx, j.synchronize(ctx))

	// If a mere check fails, the mailbox gets its fingerprints back. Dovecot cannot be asked about a disabled account, and nothing
	// else shows that it is still complete.
	isIntact := j.last.Damage == Undamaged && !j.last.isSuspended() && !j.last.IsUnclaimed
	hasCheckFailed := isCheck && err != nil
	if hasCheckFailed && isIntact {
		j.last.setFingerprints(j.Seen)
	}

	// A denial counts as the regular check, so that a disabled account is not due again at once.
	if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
		j.result.IsLocated = true
	}
	if errors.Is(err, errDenied) { // such a name gets no mail
		j.result.IsVerified = true
	}

	if failure := errors.Join(j.noteUnreplicated(), j.checkRemoval(ctx, err)); failure != nil {
		return failure
	}
	return err
}

// hasKnownFingerprints reports whether both servers have the fingerprints with which their mailboxes were last known to be equal.
func (j *job) hasKnownFingerprints() bool { return j.Seen.IsKnown() && j.Seen == j.last.Fingerprints }

// noteUnreplicated records that the passive server has none of the mail. That stays true over a failover, until a push succeeds.
func (j *job) noteUnreplicated() error {
	lacksAll := j.last.Activation == 0 || j.last.Damage == Emptied
	if !lacksAll || j.last.IsOnlyOn != [2]bool{} {
		return nil
	}

	j.last.noteOnlyOn(j.active)
	return j.save()
}

// save writes the checkpoint.
func (j *job) save() error { return statedir.Store(j.Files, nameCheckpoint(j.user), j.last) }
