package tables

import "mailraft/internal/mail"

// CopyRecord is the health of one copy of a mailbox database, as a majority of the members has found it.
// It is replicated because failovers depend on it: whether the active copy may be replaced, and how much
// mail the next one lacks. A copy has no record before it was probed at its present address.
type CopyRecord struct {
	Copy        string    `cbor:"1,keyasint" json:"copy"`
	Addr        string    `cbor:"2,keyasint" json:"address"`
	Healthy     bool      `cbor:"3,keyasint,omitempty" json:"healthy"`
	Since       mail.Time `cbor:"4,keyasint" json:"since"`                           // Healthy has last changed at this time
	LastHealthy mail.Time `cbor:"5,keyasint,omitempty" json:"last_healthy,omitzero"` // last time it was found healthy; zero: never
	Text        string    `cbor:"6,keyasint,omitempty" json:"text,omitempty"`        // it has the last error of a probe
	// DataThrough is set for a live copy, which is replicated continuously: it has all mail delivered before
	// this time. The active copy must have been healthy, too.
	DataThrough mail.Time `cbor:"7,keyasint,omitempty" json:"data_through,omitzero"`

	// The copy answers, but does not store a test message.
	StoresNothing bool `cbor:"11,keyasint,omitempty" json:"stores_nothing,omitempty"`
	// NeedsTest is set from StoresNothing until the copy is healthy again, even if it stops answering in between.
	// Meanwhile an answer is not enough to make the copy healthy: it must store a test message.
	NeedsTest bool `cbor:"10,keyasint,omitempty" json:"needs_test,omitempty"`
}

// Health returns the records of the copies of a database, by name of the copy.
func (t Tables) Health(database string) (records []CopyRecord) {
	t.Load(Tab(tabHealth).Name(database), &records)
	return records
}

// HealthOf returns the record of a copy, or an empty one if there is none.
func (t Tables) HealthOf(d Database, copy string) CopyRecord {
	for _, r := range t.Health(d.Name) {
		if r.Copy == copy {
			return r
		}
	}
	return CopyRecord{}
}

// PutHealth replaces the records of the copies of a database.
func (t *Tx) PutHealth(database string, records []CopyRecord) {
	k := Tab(tabHealth).Name(database)
	if len(records) == 0 {
		t.Delete(k)
		return
	}
	t.Put(k, records)
}
