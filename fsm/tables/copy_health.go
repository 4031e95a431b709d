package tables

import (
	"mailraft/internal/mail"

	"mailraft/internal/directory"
)

// CopyRecord is the health of a database copy, as observed by a majority of the
// members. It's replicated because a failover uses it to decide whether the
// active copy can be replaced and how much mail the new one is missing. A copy
// has no record until it has been probed at its current address.
type CopyRecord struct {
	Copy        string         `cbor:"1,keyasint" json:"copy"`
	Addr        directory.Addr `cbor:"2,keyasint" json:"address"`
	Healthy     bool           `cbor:"3,keyasint,omitempty" json:"healthy"`
	Since       mail.Time      `cbor:"4,keyasint" json:"since"`                           // when Healthy last changed
	LastHealthy mail.Time      `cbor:"5,keyasint,omitempty" json:"last_healthy,omitzero"` // when it was last seen healthy; zero if never
	Text        string         `cbor:"6,keyasint,omitempty" json:"text,omitempty"`        // last probe error
	// DataThrough is recorded for any copy, but is only meaningful for live
	// ones, which an administrator has declared to be in sync whenever they're
	// healthy. Such a copy has all mail delivered before this time. The value
	// is never later than the time when the active copy was last healthy.
	DataThrough mail.Time `cbor:"7,keyasint,omitempty" json:"data_through,omitzero"`

	// Unwritable is set if the copy responds but can't store a test message.
	Unwritable bool `cbor:"11,keyasint,omitempty" json:"unwritable,omitempty"`
	// NeedsTest is set along with Unwritable, and remains set until the copy
	// is healthy again, even if it stops responding in between. While it's set,
	// the copy must store a test message to count as healthy.
	NeedsTest bool `cbor:"10,keyasint,omitempty" json:"needs_test,omitempty"`
}

// Health returns the health records for a database's copies, sorted by copy name.
func (t Tables) Health(database string) (records []CopyRecord) {
	t.Load(Tab(tabHealth).Name(database), &records)
	return records
}

// HealthOf returns a copy's health record, or the zero value if it has none.
func (t Tables) HealthOf(d Database, copy string) CopyRecord {
	for _, r := range t.Health(d.Name) {
		if r.Copy == copy {
			return r
		}
	}
	return CopyRecord{}
}

// PutHealth replaces all of a database's health records.
func (t *Tx) PutHealth(database string, records []CopyRecord) {
	k := Tab(tabHealth).Name(database)
	if len(records) == 0 {
		t.Delete(k)
		return
	}
	t.Put(k, records)
}
