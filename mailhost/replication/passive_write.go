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

// warnOnPassiveWrite logs a warning if the passive mailbox's message count has
// changed since the last push. current is the passive mailbox's status. It
// doesn't warn if the change could be due to a failover, a pending repair, or a
// sync of ours that failed or was interrupted.
func (j *job) warnOnPassiveWrite(current status) {
	atLastPush := j.checkpoint.Folders[j.passive]
	if atLastPush == nil || j.checkpoint.Activation != j.activation {
		return
	}
	if j.isRetry || j.checkpoint.needsRepair() || j.checkpoint.Unfinished.isTo(j.passive) {
		return
	}
	if current.countVisible() != atLastPush.countVisible() {
		j.Logger.Warn("mail was added or removed on the passive server; "+cronHint, "mailbox", j.user)
	}
}

// wasExpungedOnPassive is called when the passive mailbox has become empty, and
// reports whether "doveadm expunge" explains that. The command leaves a
// tombstone in RemovedFolder for each message, whereas a lost disk leaves none.
func (j *job) wasExpungedOnPassive() bool {
	// Compare RemovedFolder's current status with the one in the checkpoint.
	newTombstones := j.hidden[j.passive][dovecot.RemovedFolder].countGainedSince(j.checkpoint.RemovedStatus[j.passive])
	return newTombstones >= j.checkpoint.Folders[j.passive].countMessages()
}

// suspendWithCronHint is like suspend, but appends cronHint to the error. Use
// it for problems that a cron job could have caused.
func (j *job) suspendWithCronHint(reason string) error {
	err := j.suspend(reason)
	if errors.As(err, new(suspendedError)) {
		return fmt.Errorf("%w; %s", err, cronHint)
	}
	return err
}
