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

// warnOnPassiveWrite logs a warning if the number of live messages in the
// passive mailbox has changed since the last push. current is that mailbox's
// status. It doesn't warn if the change could have another cause: a new
// activation, a failed attempt in this job, an unfinished push, or a problem
// that an earlier job found, such as damage or the need for a merge.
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

// wasExpungedOnPassive reports whether "doveadm expunge" explains why the
// passive mailbox is empty. The command leaves a tombstone in RemovedFolder for
// each message, whereas a lost disk leaves none. Call it only if the mailbox
// had messages at the last push.
func (j *job) wasExpungedOnPassive() bool {
	// Count the new tombstones by how far RemovedFolder's UIDNext has advanced
	// since the last push. There must be one for every message that the mailbox
	// had then, including those in Expunged.
	newTombstones := j.hiddenStatus[j.passive][dovecot.RemovedFolder].countGainedSince(j.checkpoint.RemovedStatus[j.passive])
	return newTombstones >= j.checkpoint.Folders[j.passive].countMessages()
}

// wasPurgedOnPassive reports whether the passive mailbox could be empty because
// all of its mail was in purged folders. current is its status.
func (j *job) wasPurgedOnPassive(current status) bool {
	atLastPush := j.checkpoint.Folders[j.passive]
	remaining := atLastPush.countMessages()
	for _, name := range j.ListPurgedFolders() {
		remaining -= atLastPush[name].Messages
	}
	return remaining <= 0 && !current.isBehind(atLastPush)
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
