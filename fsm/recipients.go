package fsm

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// For some domains, members ask the mailbox server whether a recipient exists before they accept mail.
// This file remembers the accepted recipients for all members. Mail for them is then accepted without
// asking, even while the mailbox server is down or wrongly refuses everybody.
//
//  1. An acceptance is remembered, and ends any period of refusals.
//  2. A refusal is recorded only for a remembered recipient. Refused is the first refusal of the present period, and
//     Repeated is the latest. When the period has lasted for refusedFor, the row is deleted.
//  3. An operator can order the answers for an address to be forgotten. Members also have answers in their own
//     memory, so the row then keeps the time of that order (Forgotten), which tells them to discard these.
//  4. A row that was not used for unusedFor is deleted.

const (
	// refusedFor is how long a mailbox server must refuse a recipient that it has accepted before,
	// until mail for it is rejected. While the user database of a mailbox server is down, the server
	// refuses all recipients.
	refusedFor = time.Hour
	// refusalGap is the longest time between two refusals of the same period. After a longer one,
	// no member knows whether the server has refused the recipient all the time.
	refusalGap = 30 * time.Minute

	unusedFor = 90 * 24 * time.Hour // after which the row of a recipient without mail is deleted

	recipientsCleaned = 100 // recipients checked for their last use with each entry
)

// maxKnownRecipients limits the number of recipients that are remembered. Only tests change it.
var maxKnownRecipients = 250_000

// recordRecipients applies RecipientAnswers. Answer.Count is the number of recipients whose answers were
// recorded or discarded. If too many recipients are remembered, new ones are not recorded, and each
// member continues to ask for them.
func recordRecipients(t *tables.Tx, c command.RecipientAnswers) command.Answer {
	totals, n := t.RecipientTotals(), 0
	for _, a := range c.Answers[:min(len(c.Answers), command.RecipientsPerRow)] {
		if key, ok := recipientKey(a.Address); ok && recordRecipient(t, &totals, key, a) {
			n++
		}
	}
	for _, text := range c.Forget[:min(len(c.Forget), command.RecipientsPerRow)] {
		key, ok := recipientKey(text)
		if !ok {
			continue
		}
		if _, known := t.KnownRecipient(key); !known {
			totals.Count++
		}
		// The row stays for a while, so that all members discard the answers that only they have.
		t.PutKnownRecipient(key, directory.Recipient{Address: text, Forgotten: t.Now()})
		n++
	}
	removeUnused(t, &totals)
	t.PutRecipientTotals(totals)
	return command.Answer{Count: n}
}

// recipientKey returns the key of a recipient's row, or false if the address is invalid or has no domain.
func recipientKey(address string) (string, bool) {
	a, err := mail.ParseAddress(address)
	if err != nil || a.Domain == "" {
		return "", false
	}
	return directory.RecipientKey(a), true
}

// recordRecipient records one answer. It returns false if the answer changes nothing.
func recordRecipient(t *tables.Tx, totals *tables.RecipientTotals, key string, a command.RecipientAnswer) bool {
	r, found := t.KnownRecipient(key)
	switch {
	case a.Refusal == "": // the server has accepted the recipient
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
	case r.Since == 0: // a refusal matters only for a recipient that was accepted before
		return false
	case r.Refused == 0 || t.Now().Sub(r.Repeated) > refusalGap:
		r.Refused = t.Now() // a new period of refusals begins
	}

	if t.Now().Sub(r.Refused) >= refusedFor {
		t.DeleteKnownRecipient(key)
		totals.Count--
		return true
	}
	r.Repeated, r.Reply = t.Now(), tables.Short(a.Refusal)
	t.PutKnownRecipient(key, r)
	return true
}

// removeUnused removes recipients that have had no mail for a long time. Each entry checks the next few
// of them, so that no entry has much work.
func removeUnused(t *tables.Tx, totals *tables.RecipientTotals) {
	list, next := t.NextRecipients(totals.Next, recipientsCleaned)
	for _, r := range list {
		if key, ok := recipientKey(r.Address); ok && max(r.Accepted, r.Forgotten) < t.Ago(unusedFor) {
			t.DeleteKnownRecipient(key)
			totals.Count--
		}
	}
	totals.Next = next
}
