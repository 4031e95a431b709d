package replication

import (
	"context"
	"strings"
	"time"

	"mailraft/mailhost/mailbox"
)

// A delivery to a Maildir folder that another process has locked stores its file, but writes no index. "doveadm mailbox status" may
// not wait for that lock either, and then prints the old counters. A job would find the mailboxes equal, and a switchover would not
// send that message again. "doveadm fetch" does wait, so a job first opens the folders with it.

// indexDeliveries makes the active server index all delivered mail. It reports whether that is certain.
func (j *job) indexDeliveries(ctx context.Context) (isCertain bool) {
	// Each delivery to a dbox writes the index.
	if isDbox(j.last.Locations[j.active].Mail) {
		return true
	}

	began := time.Now()
	for _, pattern := range j.Patterns {
		// A folder that cannot be opened must not stop the copying of the others.
		if _, err := j.fetch(ctx, []Side{j.active}, "uid", mailbox.InFolders(pattern).WithUIDs("1")); err != nil {
			return false
		}
	}

	// After two minutes, Dovecot gives up on a lock without an error.
	return time.Since(began) < time.Minute
}

// isDbox reports whether the path of an inbox is that of a dbox. The user database can override the format of the settings.
func isDbox(path string) bool { return strings.HasSuffix(path, "/dbox-Mails") }
