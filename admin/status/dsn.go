package status

import (
	"fmt"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file detects delivery status notifications (DSNs), such as bounces, that
// are stuck in the queue. If the notification-next-hop parameter is set, all DSNs are
// relayed through that server. Nobody is expecting them, so a failure would
// otherwise go unnoticed.
//
// evaluateDestinations doesn't catch this, because it looks for destinations
// that accept no mail at all. A Postfix that denies relaying still accepts DSNs
// for its own users, and each of those deliveries makes the destination look
// healthy again.
//
// Instead, we look for old DSNs in the replicated queue. That way every member
// reports the same problem, and it clears once the DSNs have been sent.

// stuckDSNs summarizes the DSNs that notification-next-hop or a webhook has failed to
// accept, and that have been queued for at least maxUnusable.
type stuckDSNs struct {
	count  int
	oldest mail.Time
	reply  mail.Reply // most recent reply for the oldest DSN
}

// addToStuckDSNs adds m to q.stuckDSNs if it is a stuck DSN. The queue scan
// calls it for each queued message. Suspended messages don't count, since we
// aren't trying to deliver them.
func (q *queueScan) addToStuckDSNs(m *tables.Message) {
	isLate := m.Suspension == nil && q.now.Sub(m.Accepted) >= maxUnusable
	if !m.IsDSN() || !isLate {
		return
	}

	// Look for a recipient deferred by q.dsnHop, the value of notification-next-hop.
	// There are none if that's unset. Ignore recipient-specific replies, such
	// as "mailbox full", which don't indicate a problem with the next hop.
	i := slices.IndexFunc(m.Recipients, func(r tables.Recipient) bool {
		isQueuedForHop := r.State == tables.Pending && r.Destination() == q.dsnHop.Queue()
		isDeferred := r.Reply != nil && !isRecipientSpecific(r.Reply)
		return isQueuedForHop && isDeferred
	})
	if i < 0 {
		return
	}

	n := &q.stuckDSNs
	n.count++
	if n.oldest == 0 || m.Accepted < n.oldest {
		n.oldest, n.reply = m.Accepted, *m.Recipients[i].Reply
	}
}

// recipientCodes lists the temporary enhanced status codes (RFC 3463) that
// concern a single address, its domain or its mailbox.
var recipientCodes = []string{"4.1.0", "4.1.1", "4.1.2", "4.1.3", "4.1.4", "4.1.6", "4.1.10", "4.2.1", "4.2.2", "4.2.3"}

func isRecipientSpecific(r *mail.Reply) bool { return slices.Contains(recipientCodes, r.Enhanced) }

// hasStuckDSNs reports whether queue is the notification-next-hop queue and has
// stuck DSNs, in which case evaluateDSNs already covers it.
func (e *evaluator) hasStuckDSNs(queue mail.QueueKey) bool {
	return e.stuckDSNs.count > 0 && queue == e.NotificationNextHop.Queue()
}

// evaluateDSNs adds a problem if notification-next-hop is deferring DSNs or is unreachable.
func (e *evaluator) evaluateDSNs() {
	n, hop := e.stuckDSNs, e.NotificationNextHop.String()
	if n.count == 0 {
		return
	}

	key := "notification-next-hop " + hop + " is not accepting bounces"
	e.add(problem{
		key: key,
		text: fmt.Sprintf("%s: %s for up to %s: %s",
			key, english.Plural(n.count, "DSN has been queued", "DSNs have been queued"), e.formatAge(n.oldest), n.reply.String()),
		headline: "Bounces cannot be sent because notification-next-hop " + hop + " is not accepting them: " + n.reply.String(),
		fixes: []fix{
			advise("Allow the members to relay to any address through that server, then retry delivery", "mailraft queue retry", hop),
			advise("Or use another server", "mailraft config set notification-next-hop=smtp://HOST:PORT").
				withEffect("Queued DSNs will be sent there."),
		},
	})
}

// bounceRouteWarnings warns if bounces have no route. That doesn't affect the
// cluster's health, since some sites drop them deliberately.
func (e *evaluator) bounceRouteWarnings() []string {
	if e.hasBounceRoute || len(e.Databases) == 0 {
		return nil
	}
	command := "mailraft directory domain add '*' --next-hop smtp://HOST:PORT"
	if e.hasDefaultRoute { // it leads to a mailbox database, and must stay that way
		command = "mailraft config set notification-next-hop=smtp://HOST:PORT"
	}
	return []string{"Bounces to external senders have no route. To add one, run: " + command}
}
