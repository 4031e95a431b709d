package postfix

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"mailraft/internal/program"
)

// When no member answers, Postfix defers the mail for mailboxes, and marks our transport as dead, both for at least
// minimal_backoff_time. "postqueue -f" would end that, but would also retry all outgoing mail. "postqueue -i" retries one
// message, and revives only the destinations of that message.

// RetryMailboxMail lets Postfix retry the deferred messages that wait for a member. peer is the address of the other server.
func RetryMailboxMail(ctx context.Context, users []string, peer string) error {
	all, err := readSettings(ctx, "-x")
	listing, failure := program.Run(ctx, "", "postqueue", "-j")
	if err := cmp.Or(err, failure); err != nil {
		return err
	}

	for _, id := range all.listDeferredForMembers(listing, users, peer) {
		if _, err := program.Run(ctx, "", "postqueue", "-i", id); err != nil {
			return err
		}
	}
	return nil
}

// listDeferredForMembers returns the queue ids for RetryMailboxMail.
func (all Settings) listDeferredForMembers(listing string, users []string, peer string) (ids []string) {
	// Postfix lists no transports. An alias in /etc/aliases is no user, but its reason names the last hop of our transport.
	isMailbox, lastHop := all.matchMailboxes(users), peer+"["+peer+"]"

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
