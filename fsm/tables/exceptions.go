package tables

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sort"
	"strings"

	"mailraft/internal/mail"
)

// A mailbox that cannot be replicated must not hold back the others. So a report has one time for the healthy mailboxes,
// and calls the others exceptions. A failover spares the healthy mailboxes the older mail that the exceptions need.
//
// No list has all addresses that reach an exception, because the user database of the mailbox server may map any
// address to it. So the report also lists the healthy mailboxes, and an address that it does not list gets the older mail.

// Exceptions describes the mailboxes of a copy that are not complete up to the time of a report.
type Exceptions struct {
	// number of these mailboxes
	Count int `cbor:"1,keyasint" json:"count"`
	// how many of them belong to disabled accounts, which need no repair
	Disabled int `cbor:"2,keyasint,omitempty" json:"disabled,omitempty"`
	// all of them are complete up to this time; missing if that is unknown
	Earliest mail.Time `cbor:"3,keyasint,omitempty" json:"earliest,omitzero"`
	// the first ones: those that are not disabled come first, and among them the earliest; not for the role monitor
	Named []Exception `cbor:"4,keyasint,omitempty" json:"named,omitempty"`
	// how the mailbox server finds the name of a mailbox from an address
	Naming mail.Naming `cbor:"5,keyasint,omitempty" json:"naming,omitzero"`
}

// Exception is a mailbox with a time of its own.
type Exception struct {
	Mailbox  string    `cbor:"1,keyasint" json:"mailbox"`
	Through  mail.Time `cbor:"2,keyasint,omitempty" json:"data_through,omitzero"` // it is complete up to this time; missing if unknown
	Disabled bool      `cbor:"3,keyasint,omitempty" json:"disabled,omitempty"`    // its account is disabled
}

// Limits that keep a report and its log entry small.
const (
	NamedMax   = 20
	HealthyMax = 40_000
)

// NameSet is a set of names. It has the first eight bytes of the SHA-256 of each name, in ascending order.
type NameSet []byte

const hashSize = 8

func hashBytes(text []byte) uint64 {
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}

// NewNameSet returns the set of some names.
func NewNameSet(names ...string) (set NameSet) {
	var hashes []uint64
	for _, name := range names {
		hashes = append(hashes, hashBytes([]byte(name)))
	}
	slices.Sort(hashes)

	for _, hash := range hashes {
		set = binary.BigEndian.AppendUint64(set, hash)
	}
	return set
}

// Len returns the number of names.
func (s NameSet) Len() int { return len(s) / hashSize }

// Has reports whether the set has a name. A set that is not sorted can only miss names.
func (s NameSet) Has(name string) bool {
	want := hashBytes([]byte(name))
	hashAt := func(i int) uint64 { return binary.BigEndian.Uint64(s[i*hashSize:]) }
	i := sort.Search(s.Len(), func(i int) bool { return hashAt(i) >= want })
	return i < s.Len() && hashAt(i) == want
}

// Digest returns a number that identifies the set.
func (s NameSet) Digest() uint64 { return hashBytes(s) }

// Spared describes the mailboxes that do not need the older mail that the request of an activation sends.
type Spared struct {
	// Copy and Digest identify the set of healthy mailboxes. If the copy has another set by now, none of them is spared.
	Copy   string    `cbor:"1,keyasint"`
	Digest uint64    `cbor:"2,keyasint"`
	Before mail.Time `cbor:"3,keyasint"` // the healthy mailboxes need no delivery before this time
	// Named has the exceptions whose time is known. Each needs no delivery before its time, from which the margins are subtracted.
	Named  []Exception `cbor:"4,keyasint,omitempty"`
	Naming mail.Naming `cbor:"5,keyasint,omitempty"`
	// ComparedBefore is set by a switchover. A delivery before this time is not needed if Tables.Compared covers it.
	ComparedBefore mail.Time `cbor:"6,keyasint,omitempty"`
}

// Copied describes the mail that a copy was known to have at its activation. Unlike the start of the request, these times include no
// slack. The request sends that mail again as a precaution, so a failure to deliver it is no reason for an alarm.
type Copied struct {
	Before  mail.Time `cbor:"1,keyasint,omitempty"` // all mailboxes have the deliveries before this time
	Healthy *Spared   `cbor:"2,keyasint,omitempty"` // the later times of a copy with exceptions
}

// HealthyMailboxes returns the healthy mailboxes of the last report about a copy that had exceptions. The set has a row of
// its own, because it is large and rarely changes. It stays while the copy is active, because reports are then ignored.
func (t Tables) HealthyMailboxes(database, copy string) (set NameSet) {
	t.Load(healthyKey(database, copy), &set)
	return set
}

// PutHealthyMailboxes replaces the set of a copy. An empty set has no row.
func (t *Tx) PutHealthyMailboxes(database, copy string, set NameSet) {
	if len(set) == 0 {
		t.Delete(healthyKey(database, copy))
		return
	}
	t.Put(healthyKey(database, copy), set)
}

func healthyKey(database, copy string) Key {
	return Tab(tabHealthy).Str(strings.ToLower(database)).Text(copy)
}
