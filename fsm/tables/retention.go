package tables

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Outage tracks the periods in which a database's active copy is down or its
// queue is suspended. Package safetynet retains delivered mail based on it.
type Outage struct {
	Since       mail.Time `cbor:"1,keyasint,omitempty"` // start of the current outage; zero if there is none
	RetainUntil mail.Time `cbor:"2,keyasint,omitempty"` // one hold time after the last long outage ended
	HeldFrom    mail.Time `cbor:"3,keyasint,omitempty"` // how far back the Safety Net reached when the outage began
}

// Retains reports whether the database's mail is exempt from normal expiry.
func (o Outage) Retains(now mail.Time) bool { return o.Since != 0 || now < o.RetainUntil }

// Retainer identifies the deliveries to one database that are retained for the same reason.
type Retainer struct {
	Request  uint64 // see Recipient.RetainedFor
	Database string
}

// Prefix returns the common prefix of the deliveries' keys in TabRetained.
func (r Retainer) Prefix() Key {
	return Tab(TabRetained).U64(r.Request).Str(strings.ToLower(r.Database))
}

// Retainers returns the retainers that have any deliveries, at one seek each.
func (t Tables) Retainers() (all []Retainer) {
	const databaseOffset = 2 + 8 // after the table and the request
	end := Tab(TabRetained).End()
	for k := t.FirstKey(Tab(TabRetained), end); k != nil; {
		name, _, _ := bytes.Cut(k[databaseOffset:], []byte{0})
		r := Retainer{Request: LastU64(k[:databaseOffset]), Database: string(name)}
		all = append(all, r)
		k = t.FirstKey(r.Prefix().End(), end)
	}
	return all
}

// IsRetained reports whether any delivery of the message is retained.
func (m *Message) IsRetained() bool {
	return slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.Retained && r.Held() })
}

// IncompleteIDs iterates over the activation requests that have failed or
// skipped deliveries, even if dismissed. An ID repeats for each such shadow request.
func (t Tables) IncompleteIDs() iter.Seq[uint64] {
	return convertRows(t.ScanPrefix(Tab(tabIncomplete)), func(k, _ []byte) uint64 { return LastU64(k[:len(k)-8]) })
}

// HasIncomplete reports whether IncompleteIDs yields anything.
func (t Tables) HasIncomplete() bool { return t.Any(Tab(tabIncomplete)) }

// markIncomplete adds a request to the index behind IncompleteIDs, or removes it.
func (t *Tx) markIncomplete(r *Request, isIncomplete bool) {
	k := Tab(tabIncomplete).U64(cmp.Or(r.Parent, r.ID)).U64(r.ID)
	if isIncomplete {
		t.Set(k, nil)
	} else if t.Has(k) {
		t.Delete(k)
	}
}
