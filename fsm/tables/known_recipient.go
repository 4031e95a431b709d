package tables

import (
	"iter"
	"strings"

	"mailraft/internal/directory"
)

// For some domains, members ask the mailbox server whether a recipient exists. This table remembers the
// accepted recipients for all members, so that mail for them is accepted even while the server is down.
// The rows are sorted by domain, so that the recipients of one domain can be listed.

// RecipientTotals is an extra row with the number of remembered recipients, so that their limit can be
// checked without counting them.
type RecipientTotals struct {
	Count int    `cbor:"1,keyasint,omitempty"`
	Next  []byte `cbor:"2,keyasint,omitempty"` // key at which the search for unused recipients continues
}

// totalsKey sorts before the keys of all recipients, because no domain is empty.
var totalsKey = Tab(tabRecipient).Str("")

// recipientRow returns the key of the row for a directory.RecipientKey.
func recipientRow(key string) Key {
	return Tab(tabRecipient).Str(key[strings.LastIndexByte(key, '@')+1:]).Text(key)
}

// KnownRecipient returns the row of a verified recipient with the given
// directory.RecipientKey.
func (t Tables) KnownRecipient(key string) (directory.Recipient, bool) {
	return load[directory.Recipient](t, recipientRow(key))
}

// KnownRecipients iterates over the remembered recipients of a domain. If after is not empty, it begins
// after this directory.RecipientKey.
func (t Tables) KnownRecipients(domain, after string) iter.Seq[directory.Recipient] {
	base := Tab(tabRecipient).Str(domain)
	low := base
	if after != "" {
		low = KeyAfter(recipientRow(after))
	}
	return rowsBetween[directory.Recipient](t, low, base.End())
}

// KnownRecipientsAfter iterates over the remembered recipients of the domains after the given one.
func (t Tables) KnownRecipientsAfter(domain string) iter.Seq[directory.Recipient] {
	return rowsBetween[directory.Recipient](t, Tab(tabRecipient).Str(domain).End(), Tab(tabRecipient).End())
}

// RecipientTotals returns the row about the table of remembered recipients.
func (t Tables) RecipientTotals() (r RecipientTotals) {
	t.Load(totalsKey, &r)
	return r
}

// PutRecipientTotals writes the row about the table of remembered recipients.
func (t *Tx) PutRecipientTotals(r RecipientTotals) { t.Put(totalsKey, r) }

// PutKnownRecipient writes the row of a verified recipient.
func (t *Tx) PutKnownRecipient(key string, r directory.Recipient) { t.Put(recipientRow(key), r) }

// DeleteKnownRecipient deletes the row of a verified recipient.
func (t *Tx) DeleteKnownRecipient(key string) { t.Delete(recipientRow(key)) }

// NextRecipients returns up to rows remembered recipients after the key that RecipientTotals.Next has,
// and the key to continue with, which is nil at the end.
func (t *Tx) NextRecipients(after []byte, rows int) (list []directory.Recipient, next []byte) {
	if after == nil {
		after = totalsKey
	}
	keys, last := t.NextKeys(Tab(tabRecipient), after, rows)
	for _, k := range keys {
		var r directory.Recipient
		t.Load(k, &r)
		list = append(list, r)
	}
	if !last {
		next = keys[len(keys)-1]
	}
	return list, next
}
