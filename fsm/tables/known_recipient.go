package tables

import (
	"iter"
	"strings"

	"mailraft/internal/directory"
)

// If a domain has recipient verification enabled, members check with the
// mailbox server that a recipient exists. This table is a cluster-wide cache of
// the recipients that the server has confirmed, so that their mail can still be
// accepted while it's down. Rows are sorted by domain so that they can be
// listed one domain at a time.

// RecipientTotals is the recipient cache's bookkeeping row. It lets us enforce
// the size limit without counting rows.
type RecipientTotals struct {
	Count int    `cbor:"1,keyasint,omitempty"`
	Next  []byte `cbor:"2,keyasint,omitempty"` // key at which the scan for unused recipients resumes
}

// totalsKey sorts before every recipient's key, because a domain can't be empty.
var totalsKey = Tab(tabRecipient).Str("")

// recipientRowKey converts a directory.RecipientKey to a row key consisting of
// the domain and then the whole address.
func recipientRowKey(key string) Key {
	return Tab(tabRecipient).Str(key[strings.LastIndexByte(key, '@')+1:]).Text(key)
}

// KnownRecipient looks up a cached recipient by its directory.RecipientKey.
func (t Tables) KnownRecipient(key string) (directory.Recipient, bool) {
	return load[directory.Recipient](t, recipientRowKey(key))
}

// KnownRecipients iterates over a domain's cached recipients. If after isn't
// empty, iteration starts after that directory.RecipientKey.
func (t Tables) KnownRecipients(domain, after string) iter.Seq[directory.Recipient] {
	base := Tab(tabRecipient).Str(domain)
	low := base
	if after != "" {
		low = KeyAfter(recipientRowKey(after))
	}
	return rowsBetween[directory.Recipient](t, low, base.End())
}

// KnownRecipientsAfter iterates over the cached recipients of every domain
// whose name sorts after domain.
func (t Tables) KnownRecipientsAfter(domain string) iter.Seq[directory.Recipient] {
	return rowsBetween[directory.Recipient](t, Tab(tabRecipient).Str(domain).End(), Tab(tabRecipient).End())
}

// RecipientTotals returns the recipient cache's bookkeeping row.
func (t Tables) RecipientTotals() (r RecipientTotals) {
	t.Load(totalsKey, &r)
	return r
}

// PutRecipientTotals writes the recipient cache's bookkeeping row.
func (t *Tx) PutRecipientTotals(r RecipientTotals) { t.Put(totalsKey, r) }

// PutKnownRecipient adds or updates a cached recipient. It doesn't update
// RecipientTotals.
func (t *Tx) PutKnownRecipient(key string, r directory.Recipient) { t.Put(recipientRowKey(key), r) }

// DeleteKnownRecipient removes a cached recipient. It doesn't update RecipientTotals.
func (t *Tx) DeleteKnownRecipient(key string) { t.Delete(recipientRowKey(key)) }

// NextRecipients returns the next page of cached recipients, with at most rows
// entries. after is the cursor from the previous call, normally kept in
// RecipientTotals.Next, or nil to start at the beginning. next is the cursor
// for the following call, or nil at the end of the table.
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
