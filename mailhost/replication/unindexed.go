package replication

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// A delivery to a Maildir folder that another process has locked stores its file, but writes no index. "doveadm mailbox status" may
// not wait for that lock either, and then prints the old counters. A job would find the mailboxes equal, and a switchover would not
// send that message again. "doveadm fetch" does wait, so a job first opens the folders with it.

// indexDeliveries makes the active server index all delivered mail, if there may be any since the recorded fingerprint. It reports
// whether it has made that certain.
func (j *job) indexDeliveries(ctx context.Context, recorded doveadm.Fingerprint) (isCertain bool) {
	// Opening all folders is our dearest question. So it waits for a sign of a delivery, and is no part of the hourly check.
	seen := j.Seen[j.active]
	hasChanged := seen == 0 || seen != recorded || seen.IsDelivering()
	isUnknown := seen == 0 || j.last.Indexed == 0 // as for the mail from before the first round, which has left no marker
	mayHaveDelivery := isUnknown || seen.DeliveryPart() != j.last.Indexed.DeliveryPart() || seen.IsDelivering()
	switch {
	case !hasChanged:
		return false
	case j.last.Locations[j.active].IsDbox():
		return true
	case !mayHaveDelivery && !j.IsSwitching:
		return false
	}

	began := time.Now()
	for _, pattern := range j.Patterns {
		// A folder that cannot be opened must not stop the copying of the others.
		if _, err := j.fetch(ctx, []Side{j.active}, "uid", mailbox.InFolders(pattern).WithUIDs("1")); err != nil {
			return false
		}
	}

	// After two minutes, Dovecot gives up on a lock without an error.
	if time.Since(began) >= time.Minute {
		return false
	}
	j.last.noteIndexed(seen)
	return true
}
