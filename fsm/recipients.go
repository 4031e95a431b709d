package fsm

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A domain can be configured so that members check with the mailbox server that
// a recipient exists before accepting mail. This file maintains a cluster-wide
// cache of the recipients that servers have accepted. Mail for them is accepted
// without another check, even if the mailbox server is down or is wrongly
// rejecting everyone.
//
//   - An acceptance caches the recipient and ends any streak of rejections.
//     Since is the time of the first acceptance, and Accepted the latest.
//   - Rejections are only recorded for cached recipients. The row holds the
//     times of the first and latest rejection in the streak, and is deleted
//     once the streak has lasted for rejectionGracePeriod.
//   - An administrator can flush an address. Members also cache replies in
//     memory, so the row remains as a tombstone, whose Forgotten time tells
//     them to discard those too.
//   - A row is deleted after recipientTTL without an acceptance or flush.

const (
	// rejectionGracePeriod is how long a mailbox server must keep rejecting a
	// previously accepted recipient before we reject its mail too. A server
	// whose user database is down may reject every recipient.
	rejectionGracePeriod = time.Hour
	// maxRejectionGap is the longest interval between two rejections in the
	// same streak. After a longer gap, we can't tell whether the server was
	// rejecting the recipient the whole time.
	maxRejectionGap = 30 * time.Minute

	recipientTTL = 90 * 24 * time.Hour // how long an unused row is kept

	recipientSweepSize = 100 // rows checked for expiry per log entry
)

// maxKnownRecipients limits the size of the cache. It's a variable so that
// tests can change it.
var maxKnownRecipients = 250_000

// recordRecipients applies RecipientAnswers. The result's Count is the number
// of recipients recorded or flushed. When the cache is full, new recipients
// aren't added, and each member keeps checking them with the mailbox server.
//
// To bound the work per log entry, each list is truncated to RecipientsPerRow,
// the same limit as for a message's recipients. Members never propose more than
// that.
func recordRecipients(t *tables.Tx, c command.RecipientAnswers) command.Result {
	totals, n := t.RecipientTotals(), 0
	for _, a := range c.Answers[:min(len(c.Answers), command.RecipientsPerRow)] {
		if key, ok := recipientKey(a.Address); ok && recordRecipient(t, &totals, key, a) {
			n++
		}
	}
	for _, text := range c.Flush[:min(len(c.Flush), command.RecipientsPerRow)] {
		key, ok := recipientKey(text)
		if !ok {
			continue
		}
		if _, known := t.KnownRecipient(key); !known {
			totals.Count++
		}
		// Leave a tombstone even if the cache is full or has no row for the
		// address, because a member may have a reply cached in memory.
		t.PutKnownRecipient(key, directory.Recipient{Address: text, Forgotten: t.Now()})
		n++
	}
	removeUnused(t, &totals)
	t.PutRecipientTotals(totals)
	return command.Result{Count: n}
}

func recipientKey(address string) (string, bool) {
	a, err := mail.ParseAddress(address)
	if err != nil || a.Domain == "" {
		return "", false
	}
	return directory.RecipientKey(a), true
}

// recordRecipient records a mailbox server's reply for one recipient, and
// reports whether it changed the cache. It keeps totals.Count equal to the
// number of rows, including tombstones.
func recordRecipient(t *tables.Tx, totals *tables.RecipientTotals, key string, a command.RecipientAnswer) bool {
	r, found := t.KnownRecipient(key)
	switch {
	case a.Rejection == "": // accepted
		if !found {
			if totals.Count >= maxKnownRecipients {
				return false
			}
			totals.Count++
		}
		if r.Since == 0 {
			r.Since = t.Now()
		}
		t.PutKnownRecipient(key, directory.Recipient{
			Address:   a.Address,
			Since:     r.Since,
			Accepted:  t.Now(),
			Forgotten: r.Forgotten,
		})
		return true
	case r.Since == 0: // no row or just a tombstone, so ignore the rejection
		return false
	case r.RejectedSince == 0 || t.Now().Sub(r.LastRejected) > maxRejectionGap:
		r.RejectedSince = t.Now() // start a new streak
	}

	if t.Now().Sub(r.RejectedSince) >= rejectionGracePeriod {
		t.DeleteKnownRecipient(key)
		totals.Count--
		return true
	}
	r.LastRejected, r.Reply = t.Now(), tables.Sanitize(a.Rejection)
	t.PutKnownRecipient(key, r)
	return true
}

// removeUnused evicts recipients that haven't been used for recipientTTL. To
// limit the work per entry, it checks one batch at a time, continuing from
// totals.Next.
func removeUnused(t *tables.Tx, totals *tables.RecipientTotals) {
	list, next := t.NextRecipients(totals.Next, recipientSweepSize)
	for _, r := range list {
		if key, ok := recipientKey(r.Address); ok && max(r.Accepted, r.Forgotten) < t.Ago(recipientTTL) {
			t.DeleteKnownRecipient(key)
			totals.Count--
		}
	}
	totals.Next = next
}
