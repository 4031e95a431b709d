package postfix

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"mailraft/internal/program"
)

// RetryMailboxMail makes Postfix retry the deferred messages that are waiting
// for a member. users are Dovecot's usernames, and peer is the other server's
// IP address.
//
// When neither member responds, Postfix defers the mail and marks our transport
// as dead, both for at least minimal_backoff_time. "postqueue -f" would end the
// wait, but would also retry all outgoing mail. So we run "postqueue -i" on
// each message, which only revives that message's destinations.
func RetryMailboxMail(ctx context.Context, users []string, peer string) error {
	all, err := readPostconf(ctx, "-x")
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
	// The listing doesn't show transports, so look for recipients that are
	// Dovecot users. That misses aliases from /etc/aliases, so also look at the
	// deferral reason. It names the last host that our transport tried, which
	// is the peer, in the form "192.0.2.12[192.0.2.12]".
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
