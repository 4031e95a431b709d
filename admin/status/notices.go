package status

import (
	"fmt"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// A notice is a message that mailraft writes to a sender, such as a bounce. If the parameter notice-next-hop names a server,
// all notices leave through that server. No user waits for a notice, so only the status can show that none leaves.
//
// The usual check for a destination that accepts no mail misses this. A Postfix that denies relaying still accepts the notices
// for its own users, and each of these deliveries makes the destination look healthy again.
//
// So this file looks at the notices that wait in the replicated queue. Each member finds the same problem there, and the
// problem ends when these notices have left.

// stuckNotices sums up the notices that notice-next-hop has not accepted, and that are older than unusableMax.
type stuckNotices struct {
	count  int
	oldest mail.Time
	reply  mail.Reply // to the last attempt for the oldest notice
}

// addToNotices counts a message if it is a stuck notice.
func (q *queueScan) addToNotices(m *tables.Message) {
	// Two kinds of messages have another message as their origin: notices, and mail that a resubmit request sends again.
	isNotice := !m.Origin.IsZero() && m.Request == 0
	isLate := m.Suspension == nil && q.now.Sub(m.Accepted) >= unusableMax
	if !isNotice || !isLate {
		return
	}

	// A reply about the recipient, such as a full mailbox, says nothing against the next hop.
	i := slices.IndexFunc(m.Recipients, func(r tables.Recipient) bool {
		waitsForHop := r.State == tables.Pending && r.Destination() == mail.QueueRelay.Key(q.noticeHop)
		isRefused := r.Reply != nil && !isAboutRecipient(r.Reply)
		return waitsForHop && isRefused
	})
	if i < 0 {
		return
	}

	n := &q.notices
	n.count++
	if n.oldest == 0 || m.Accepted < n.oldest {
		n.oldest, n.reply = m.Accepted, *m.Recipients[i].Reply
	}
}

// recipientCodes are the temporary replies about one address, its domain or its mailbox (RFC 3463).
var recipientCodes = []string{"4.1.0", "4.1.1", "4.1.2", "4.1.3", "4.1.4", "4.1.6", "4.1.10", "4.2.1", "4.2.2", "4.2.3"}

func isAboutRecipient(r *mail.Reply) bool { return slices.Contains(recipientCodes, r.Enhanced) }

// isStuckNoticeHop reports whether a destination is notice-next-hop, and judgeNotices reports it already.
func (j *judgement) isStuckNoticeHop(queue mail.QueueKey) bool {
	return j.notices.count > 0 && queue == mail.QueueRelay.Key(j.NoticeNextHop)
}

// judgeNotices reports that notice-next-hop refuses notices, or cannot be reached.
func (j *judgement) judgeNotices() {
	n, hop := j.notices, j.NoticeNextHop
	if n.count == 0 {
		return
	}

	key := "notice-next-hop " + hop + " is not accepting bounces"
	j.add(problem{
		key: key,
		text: fmt.Sprintf("%s: %s for up to %s: %s",
			key, english.Plural(n.count, "DSN has been queued", "DSNs have been queued"), j.formatAge(n.oldest), n.reply.String()),
		headline: "Bounces cannot be sent because notice-next-hop " + hop + " is not accepting them: " + n.reply.String(),
		remedies: []remedy{
			advise("Allow the members to relay to any address through that server, then retry delivery", "mailraft queue retry", hop),
			advise("Or use another server", "mailraft config set notice-next-hop=smtp://HOST:PORT").
				withEffect("Queued DSNs will be sent there."),
		},
	})
}
