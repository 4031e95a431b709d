package replication

import (
	"errors"
	"fmt"

	"mailraft/mailhost/dovecot"
)

// Nothing but replication should write to a passive mailbox. When something
// else does, it's usually a cron job that runs doveadm on both servers, so our
// warnings and errors explain how to restrict such jobs to the active server.

// cronHint is appended to those warnings and errors. Keep it short, because
// long errors are truncated when they're reported to the cluster.
const cronHint = `guard cron jobs with "host is-active"`

// warnOnPassiveWrite logs a warning if the number of live messages (those
// outside Expunged) in the passive mailbox has changed since the last push.
// current is the passive mailbox's status. It doesn't warn if the change could
// have another cause: a new activation since that push, a failed attempt in
// this job, a pending repair, or an unfinished push to that server.
func (j *job) warnOnPassiveWrite(current status) {
	atLastPush := j.checkpoint.Folders[j.passive]
	if atLastPush == nil || j.checkpoint.PushActivation != j.activation {
		return
	}
	if j.isRetry || j.checkpoint.needsRepair() || j.checkpoint.UnfinishedPush.isTo(j.passive) {
		return
	}
	if current.countLive() != atLastPush.countLive() {
		j.Logger.Warn("mail was added or removed on the passive server; "+cronHint, "mailbox", j.user)
	}
}

// wasExpungedOnPassive is called when the passive mailbox has become empty, and
// reports whether "doveadm expunge" explains that. The command leaves a
// tombstone in RemovedFolder for each message, whereas a lost disk leaves none.
func (j *job) wasExpungedOnPassive() bool {
	// hiddenStatus has RemovedFolder's current counters, and RemovedStatus has
	// those from the last push. There must be a new tombstone for every message
	// that the mailbox had then, including those in Expunged.
	newTombstones := j.hiddenStatus[j.passive][dovecot.RemovedFolder].countGainedSince(j.checkpoint.RemovedStatus[j.passive])
	return newTombstones >= j.checkpoint.Folders[j.passive].countMessages()
}

// suspendWithCronHint is like suspend, but appends cronHint to the error,
// unless saving the suspension failed. Use it for problems that a cron job
// could have caused.
func (j *job) suspendWithCronHint(reason string) error {
	err := j.suspend(reason)
	if errors.As(err, new(suspendedError)) {
		return fmt.Errorf("%w; %s", err, cronHint)
	}
	return err
}
