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
// changed since the last push, unless a failover, a pending repair or an
// interrupted job explains it. current is the passive mailbox's status.
func (j *job) warnOnPassiveWrite(current status) {
	previous := j.last.Folders[j.passive]
	if previous == nil || j.last.Activation != j.activation {
		return
	}
	if j.isRetry || j.last.needsRepair() || j.last.Unfinished.isTo(j.passive) {
		return
	}
	if current.countVisible() != previous.countVisible() {
		j.Logger.Warn("mail was added or removed on the passive server; "+cronHint, "mailbox", j.user)
	}
}

// wasExpungedOnPassive reports whether the passive server's RemovedFolder has
// gained at least as many tombstones as the mailbox had messages at the last
// push. This distinguishes a mailbox emptied by "doveadm expunge" from a lost
// disk, which leaves no tombstones.
func (j *job) wasExpungedOnPassive() bool {
	tombstones := j.hidden[j.passive][dovecot.RemovedFolder].countGainedSince(j.last.Removed[j.passive])
	return tombstones >= j.last.Folders[j.passive].countMessages()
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
