package deliver

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// A misconfigured mailbox server can reject every message. It still passes its
// health checks and the queue stays empty, so the only evidence is an unbroken
// run of bounces. The same goes for a next hop that refuses to relay. This file
// detects such runs for the status.

// A run must involve several senders and recipients, to rule out one spammer or
// one full mailbox. A slow run needs more senders, because a small site may
// receive nothing but spam overnight.
const (
	minBouncedRecipients     = 3
	minBouncedSendersPerHour = 5
	minBouncedSendersPerDay  = 20
	maxRunLength             = 200
)

// BounceRun describes a database or next hop that's rejecting all of this member's mail.
type BounceRun struct {
	Database string    // its name, or the next hop's address
	Since    mail.Time // first rejection since the last successful delivery
	Reply    string    // latest rejection
}

// bounceHistory holds a destination's rejections since its last successful
// delivery, not counting deliveries with the null sender.
type bounceHistory struct {
	BounceRun
	bounces []rejection // oldest first, one per sender and recipient
}

type rejection struct {
	at                mail.Time
	sender, recipient string
}

// BounceRuns returns the destinations that have permanently rejected all recent
// deliveries, sorted by name.
func (d *Deliverer) BounceRuns() (runs []BounceRun) {
	now := d.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(d.bounces)) {
		h := d.bounces[name]
		if h.isWidespread(now.Add(-time.Hour), minBouncedSendersPerHour) ||
			h.isWidespread(now.Add(-24*time.Hour), minBouncedSendersPerDay) {
			runs = append(runs, h.BounceRun)
		}
	}
	return runs
}

func (h *bounceHistory) isWidespread(since mail.Time, minSenders int) bool {
	senders, recipients := map[string]bool{}, map[string]bool{}
	for _, b := range h.bounces {
		if b.at >= since {
			senders[b.sender], recipients[b.recipient] = true, true
		}
	}
	return len(senders) >= minSenders && len(recipients) >= minBouncedRecipients
}

// recordBounces updates the history of j's destination with a delivery's results.
// d.mu must be held.
func (d *Deliverer) recordBounces(j *Job, results []RecipientResult, now mail.Time) {
	name := cmp.Or(j.Destination.Database, j.Destination.Addr.String())
	if slices.ContainsFunc(results, func(res RecipientResult) bool { return res.Reply.Code/100 == 2 && !res.Duplicate }) {
		// A server that rejects every sender may still accept the resulting bounces.
		if !j.NullSender {
			delete(d.bounces, name)
		}
		return
	}
	if j.Destination.IsResubmit {
		return // may consist entirely of mail that was rightly rejected before
	}

	for i, res := range results {
		r := j.Recipients[i]
		isKnown := r.RejectionDoubt.RecipientExists || IsUnrelatedToRecipient(res.Reply)
		if !res.Reply.Permanent() || !isKnown {
			continue
		}

		h := d.bounces[name]
		if h == nil {
			h = &bounceHistory{Database: name, Since: now}
			d.bounces[name] = h
		}
		h.Reply = mail.CleanText(res.Reply.String(), maxReplyText)
		h.bounces = slices.DeleteFunc(h.bounces, func(b rejection) bool { return b.sender == j.ReversePath && b.recipient == r.Mailbox() })
		h.bounces = append(h.bounces, rejection{at: now, sender: j.ReversePath, recipient: r.Mailbox()})
		h.bounces = h.bounces[max(0, len(h.bounces)-maxRunLength):]
		return // count each message once, however many recipients it has
	}
}

// unrelatedStatuses lists prefixes of enhanced status codes (RFC 3463), without
// the class. In order, they cover the sender (two codes), a full mailbox,
// message size, the mail system, the protocol, the content, and security or
// policy.
var unrelatedStatuses = []string{"1.7", "1.8", "2.2", "2.3", "3.", "5.", "6.", "7."}

// IsUnrelatedToRecipient reports whether the rejection r gives a reason other
// than that the recipient doesn't exist.
func IsUnrelatedToRecipient(r mail.Reply) bool {
	_, status, _ := strings.Cut(r.Enhanced, ".")
	return slices.ContainsFunc(unrelatedStatuses, func(prefix string) bool { return strings.HasPrefix(status, prefix) })
}
