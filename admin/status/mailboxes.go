package status

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// A mailbox server can defer the mail of one user for days, for example because it cannot write that user's files. The mail
// of other users makes the server look healthy, and the deferred mail is finally returned. This file finds such mailboxes in
// the replicated queue.
//
// A full mailbox is only listed, and does not change the health, because it is normal and its user can empty it.

const (
	// stuckAge exceeds the hour for which the mail of a removed user is retried before it is returned.
	stuckAge = 2 * time.Hour

	mailboxFull    = "4.2.2" // RFC 3463
	mailboxesShown = 5
)

// stuckMailboxes sums up the deferred mail that is older than stuckAge.
type stuckMailboxes struct {
	addresses map[string]bool

	// These fields describe the oldest message.
	accepted  mail.Time
	recipient string
	reply     mail.Reply // to its last attempt
}

// addToMailboxes records the mailboxes for which a message is stuck.
func (q *queueScan) addToMailboxes(m *tables.Message) {
	if m.Suspension != nil || q.now.Sub(m.Accepted) < stuckAge {
		return
	}

	for r := range m.PendingRecipients() {
		switch {
		case r.Database == "" || r.Unrouted:
			// The recipient is not a mailbox.
		case r.Reply == nil || r.Remote == "":
			// No server was reached, which is a problem of the whole database.
		case r.Reply.Enhanced == mailboxFull:
			q.full.add(r, m.Accepted)
		default:
			q.stuck.add(r, m.Accepted)
		}
	}
}

func (s *stuckMailboxes) add(r *tables.Recipient, accepted mail.Time) {
	if s.addresses == nil {
		s.addresses = map[string]bool{}
	}
	if len(s.addresses) == 0 || accepted < s.accepted {
		s.accepted, s.recipient, s.reply = accepted, r.Address, *r.Reply
	}
	s.addresses[r.Address] = true
}

// describeStuck names the mailbox that has waited longest with its last reply, and then some of the other mailboxes.
func (j *judgement) describeStuck(s stuckMailboxes) string {
	text := fmt.Sprintf("mail for %s has been queued for %s: %s", s.recipient, j.formatAge(s.accepted), s.reply.String())

	others := slices.DeleteFunc(slices.Sorted(maps.Keys(s.addresses)), func(address string) bool { return address == s.recipient })
	return text + mail.Prefix("; mail is also deferred for ", listMailboxes(others))
}

// listMailboxes names the first addresses, and counts the others.
func listMailboxes(addresses []string) string {
	if hidden := len(addresses) - mailboxesShown; hidden > 0 {
		addresses = append(slices.Clone(addresses[:mailboxesShown]), fmt.Sprintf("%d more", hidden))
	}
	return english.WordSeries(addresses, "and")
}

// judgeStuckMailboxes reports all stuck mailboxes as one problem, because they often have one cause.
func (j *judgement) judgeStuckMailboxes() {
	if len(j.stuck.addresses) == 0 {
		return
	}

	text := j.describeStuck(j.stuck)
	j.add(problem{
		key:      "mail is deferred for some mailboxes",
		text:     text,
		delivery: answerPartly("not to "+english.Plural(len(j.stuck.addresses), "mailbox", ""), j.stuck.accepted, sentence(text)),
		remedies: []remedy{
			advise("Fix the problem reported in the mailbox server's log, then retry delivery",
				"mailraft message retry --recipient", j.stuck.recipient),
			listMessages(api.StateDeferred),
		},
	})
}

// findFullMailboxes returns a warning that lists the full mailboxes, if there are any.
func (j *judgement) findFullMailboxes() []string {
	n := len(j.full.addresses)
	if n == 0 || !j.hasLeader() {
		return nil
	}
	return []string{english.Plural(n, "mailbox is", "mailboxes are") + " full. " + sentence(j.describeStuck(j.full))}
}
