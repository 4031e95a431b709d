package tables

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Outage tracks the periods when a database's active copy is down or missing a
// disk, it has wiped mailboxes, or its queue is suspended. Repairing the
// database may require mail that would normally have expired by then, so package
// safetynet retains the mail delivered since HeldFrom for up to 14 days past the
// hold time. If the outage is long (an hour, or 1/24 of the hold time if that's
// less), it keeps doing so until RetainUntil.
type Outage struct {
	Since       mail.Time `cbor:"1,keyasint,omitempty"` // start of the current outage, or zero
	RetainUntil mail.Time `cbor:"2,keyasint,omitempty"` // one hold time after the last long outage ended
	HeldFrom    mail.Time `cbor:"3,keyasint,omitempty"` // how far back the Safety Net reached when the outage began
}

// Retains reports whether the database's mail is exempt from normal expiry.
func (o Outage) Retains(now mail.Time) bool { return o.Since != 0 || now < o.RetainUntil }

// Retainer identifies a group of deliveries to one database that are retained
// past their hold time for the same reason. The reason is either an Outage, or
// that an activation's resubmit request failed to redeliver them.
type Retainer struct {
	Request  uint64 // the request that failed, or zero for an outage
	Database string
}

// Prefix returns the group's key prefix in TabRetained.
func (r Retainer) Prefix() Key {
	return Tab(TabRetained).U64(r.Request).Str(strings.ToLower(r.Database))
}

// Retainers returns all retainers that have deliveries. It costs one seek per retainer.
func (t Tables) Retainers() (all []Retainer) {
	const databaseOffset = 2 + 8 // skip the table prefix and request ID
	end := Tab(TabRetained).End()
	for k := t.FirstKey(Tab(TabRetained), end); k != nil; {
		name, _, _ := bytes.Cut(k[databaseOffset:], []byte{0})
		r := Retainer{Request: LastU64(k[:databaseOffset]), Database: string(name)}
		all = append(all, r)
		k = t.FirstKey(r.Prefix().End(), end)
	}
	return all
}

// IsRetained reports whether any of the message's deliveries is being retained
// past its hold time.
func (m *Message) IsRetained() bool {
	return slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.Retained && r.InSafetyNet() })
}

// IncompleteRequestIDs iterates over the IDs of the resubmit requests
// that may have left users missing mail, even if an administrator has dismissed
// the warning. Package safetynet uses them to decide which mail to retain.
//
// An incomplete shadow request yields its parent's ID, so IDs can repeat.
func (t Tables) IncompleteRequestIDs() iter.Seq[uint64] {
	return convertRows(t.ScanPrefix(Tab(tabIncomplete)), func(k, _ []byte) uint64 { return LastU64(k[:len(k)-8]) })
}

// HasIncompleteRequests reports whether IncompleteRequestIDs yields anything.
func (t Tables) HasIncompleteRequests() bool { return t.Any(Tab(tabIncomplete)) }

// markIncomplete adds r to the index behind IncompleteRequestIDs, or removes it if
// isIncomplete is false. The key consists of the parent's ID, or r's own if it
// has no parent, followed by r's ID.
func (t *Tx) markIncomplete(r *Request, isIncomplete bool) {
	k := Tab(tabIncomplete).U64(cmp.Or(r.Parent, r.ID)).U64(r.ID)
	if isIncomplete {
		t.Set(k, nil)
	} else if t.Has(k) {
		t.Delete(k)
	}
}
