package tables

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sort"
	"strings"

	"mailraft/internal/mail"
)

// One mailbox that fails to replicate shouldn't make the whole copy look out of
// date. A replication report therefore gives one data-through time for the
// healthy mailboxes, and lists the rest as exceptions.
//
// For example, suppose that Ann's mailbox last replicated at 9:00 and all the
// others at 12:00. A failover has to resubmit mail from 9:00, but only Ann
// needs the first three hours of it. The resubmit request gets an Exemption
// that lets everyone else skip that mail.
//
// It isn't enough to name Ann, because the mailbox server's user database can
// map any other address to her mailbox. The report therefore lists the healthy
// mailboxes too, and mail for an address that isn't listed is resubmitted from
// 9:00.

// Exceptions describes a copy's mailboxes that are behind the data-through time
// in a replication report.
type Exceptions struct {
	// number of mailboxes that are behind
	Count int `cbor:"1,keyasint" json:"count"`
	// how many of those belong to disabled accounts, which can't be synced and
	// need no attention
	Disabled int `cbor:"2,keyasint,omitempty" json:"disabled,omitempty"`
	// time up to which all of them are in sync; omitted if unknown
	Earliest mail.Time `cbor:"3,keyasint,omitempty" json:"earliest,omitzero"`
	// the first few, with enabled accounts first and then the furthest behind;
	// hidden from API clients with the monitor role
	Named []Exception `cbor:"4,keyasint,omitempty" json:"named,omitempty"`
	// how the mailbox server maps addresses to mailbox names
	Naming mail.Naming `cbor:"5,keyasint,omitempty" json:"naming,omitzero"`
}

// Exception is a mailbox that is behind the rest of its copy and has its own
// data-through time.
type Exception struct {
	Mailbox  string    `cbor:"1,keyasint" json:"mailbox"`
	Through  mail.Time `cbor:"2,keyasint,omitempty" json:"data_through,omitzero"` // in sync as of this time; omitted if unknown
	Disabled bool      `cbor:"3,keyasint,omitempty" json:"disabled,omitempty"`    // whether its account is disabled
}

// MaxNamed and MaxHealthy limit the exceptions and healthy mailboxes listed in
// a report, to keep its log entry small. A mailbox that's left out is treated
// as being as far behind as Exceptions.Earliest.
const (
	MaxNamed   = 20
	MaxHealthy = 40_000
)

// NameSet is a compact set of names. It stores the first eight bytes of each
// name's SHA-256 hash, concatenated in ascending order.
type NameSet []byte

const hashSize = 8

func hashBytes(text []byte) uint64 {
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}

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

func (s NameSet) Len() int { return len(s) / hashSize }

// Has reports whether name is in the set. If s isn't sorted, the only effect is
// that names may be missed.
func (s NameSet) Has(name string) bool {
	want := hashBytes([]byte(name))
	hashAt := func(i int) uint64 { return binary.BigEndian.Uint64(s[i*hashSize:]) }
	i := sort.Search(s.Len(), func(i int) bool { return hashAt(i) >= want })
	return i < s.Len() && hashAt(i) == want
}

// Digest returns a hash of the whole set.
func (s NameSet) Digest() uint64 { return hashBytes(s) }

// Exemption describes the deliveries that an activation's resubmit request can
// skip because the mailbox already has them. Before and the times in Named are
// data-through times, minus the copy's lag and slack.
type Exemption struct {
	// Copy is the activated copy, and Digest is the NameSet.Digest of its
	// Tables.HealthyMailboxes at the time. If a later report replaces that set,
	// the digest won't match and no mailbox counts as healthy.
	Copy   string    `cbor:"1,keyasint"`
	Digest uint64    `cbor:"2,keyasint"`
	Before mail.Time `cbor:"3,keyasint"` // healthy mailboxes can skip deliveries before this time
	// Named lists the exceptions with a known time. Each can skip deliveries
	// before its Through time. Naming maps a delivery's address to the mailbox
	// name to look for, here and in the healthy set.
	Named  []Exception `cbor:"4,keyasint,omitempty"`
	Naming mail.Naming `cbor:"5,keyasint,omitempty"`
	// ComparedBefore is only set for a switchover. A delivery before this time
	// can be skipped if the replication service later found the mailbox
	// identical on both copies (see Compared.Covers).
	ComparedBefore mail.Time `cbor:"6,keyasint,omitempty"`
}

// Copied describes the mail that a copy was known to have when it was
// activated. The activation's resubmit request starts earlier by a safety
// margin, so it resends some of this mail as a precaution. Copied doesn't
// affect what that request resends, only whether a failure to deliver it counts
// as unrestored mail and raises an alert.
type Copied struct {
	Before mail.Time `cbor:"1,keyasint,omitempty"` // every mailbox has the deliveries before this time
	// Healthy gives later times for the healthy mailboxes and the named
	// exceptions. It reuses the Exemption type, but the safety margin isn't
	// subtracted from its times. It's nil if the copy has no exceptions.
	Healthy *Exemption `cbor:"2,keyasint,omitempty"`
}

// HealthyMailboxes returns the healthy mailboxes from a copy's last report with
// exceptions. The set has its own row because it's large and rarely changes.
// It's unchanged while the copy is active, because reports about the active
// copy are ignored.
func (t Tables) HealthyMailboxes(database, copy string) (set NameSet) {
	t.Load(healthyKey(database, copy), &set)
	return set
}

// PutHealthyMailboxes replaces a copy's set of healthy mailboxes. An empty set
// deletes the row.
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
