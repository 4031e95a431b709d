package replication

import (
	"errors"
	"fmt"

	"mailraft/mailhost/dovecot"
)

// Cron jobs are the usual reason for changes to a passive mailbox, so every
// message about such a change says how to keep them on the active server.

// cronHint is short because reports to the boundary truncate long errors.
const cronHint = `guard cron jobs with "host is-active"`

// warnOfPassiveWrite logs that mail has entered or left the passive mailbox,
// unless a failover or an interrupted job explains it. now is its current status.
func (j *job) warnOfPassiveWrite(now status) {
	was := j.last.Folders[j.passive]
	if was == nil || j.last.Activation != j.activation {
		return
	}
	if j.isRetry || j.last.needsRepair() || j.last.Unfinished.isTo(j.passive) {
		return
	}
	if now.countShown() != was.countShown() {
		j.Logger.Warn("mail was added or removed on the passive server; "+cronHint, "mailbox", j.user)
	}
}

// isExpungedOnPassive reports whether doveadm has removed as many messages from
// the passive mailbox as it had at the last push. A lost disk leaves no tombstones.
func (j *job) isExpungedOnPassive() bool {
	tombstones := j.hidden[j.passive][dovecot.RemovedFolder].countGainedSince(j.last.Removed[j.passive])
	return tombstones >= j.last.Folders[j.passive].countMessages()
}

// suspendWithCronHint is like suspend, for a reason that a cron job may have caused.
func (j *job) suspendWithCronHint(reason string) error {
	err := j.suspend(reason)
	if errors.As(err, new(suspendedError)) {
		return fmt.Errorf("%w; %s", err, cronHint)
	}
	return err
}
