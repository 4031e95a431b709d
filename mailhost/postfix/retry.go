package postfix

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"mailraft/internal/program"
)

// RetryMailboxMail makes Postfix retry the deferred messages that are waiting
// for a member. peer is the other server's IP address.
//
// When neither member responds, Postfix defers the mail and marks our transport
// as dead, both for at least minimal_backoff_time. "postqueue -f" would clear
// that, but would also retry all outgoing mail. So we run "postqueue -i" on
// each message, which only revives that message's destinations.
func RetryMailboxMail(ctx context.Context, users []string, peer string) error {
	all, err := readSettings(ctx, "-x")
	listing, listErr := program.Run(ctx, "", "postqueue", "-j")
	if err := cmp.Or(err, listErr); err != nil {
		return err
	}

	for _, id := range all.listDeferredForMembers(listing, users, peer) {
		if _, err := program.Run(ctx, "", "postqueue", "-i", id); err != nil {
			return err
		}
	}
	return nil
}

// listDeferredForMembers returns the queue IDs of the deferred messages that
// are waiting for a member. listing is the output of "postqueue -j".
func (all Settings) listDeferredForMembers(listing string, users []string, peer string) (ids []string) {
	// The listing doesn't show transports, so match on the recipient. That
	// misses aliases from /etc/aliases, but their deferral reason mentions our
	// transport's last hop.
	isMailbox, lastHop := all.mailboxMatcher(users), peer+"["+peer+"]"

	for line := range strings.Lines(listing) {
		var m queueEntry
		if json.Unmarshal([]byte(line), &m) != nil || m.Queue != "deferred" {
			continue
		}

		for _, r := range m.Recipients {
			if isMailbox(r.Address) || strings.Contains(r.Reason, lastHop) {
				ids = append(ids, m.ID)
				break
			}
		}
	}
	return ids
}
