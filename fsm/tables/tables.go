package tables

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"

	"mailraft/internal/mail"
	"mailraft/store/state"
)

// Tables reads the replicated rows as they are at one moment. The rest of a member gets it from a View of
// the committed state, and commands get it from their Tx, where it includes their own changes. So both use
// the same lookups. These return no errors, because a member whose state is damaged cannot continue: they
// call Fatal.
type Tables struct {
	state.Reader
	Fatal          func(error) // stops the process
	CachedSettings *Settings   // cached settings; nil: they must be read

	Edited map[uint64]*RequestEdit // in a Tx: resubmit requests that the current entry has read or changed, by number
}

// View is the state at one applied index. It must be closed.
type View struct {
	Tables
	V *state.View
}

// Close ends the view.
func (v *View) Close() { v.V.Close() }

// Load decodes the row with key k into v. It returns false if there is no such row.
func (t Tables) Load(k Key, v any) bool {
	b, ok := t.Get(k)
	if !ok {
		return false
	}
	t.Decode(k, b, v)
	return true
}

// load returns the row with key k, and whether there is one.
func load[T any](t Tables, k Key) (row T, ok bool) {
	ok = t.Load(k, &row)
	return row, ok
}

// Decode decodes the row b with key k into v. This package has encoded every row, so
// a row that does not decode is damaged in a way that no checksum found. That stops
// the process.
func (t Tables) Decode(k, b []byte, v any) {
	if err := Dec.Unmarshal(b, v); err != nil {
		t.Fatal(fmt.Errorf("decode state row %q: %w", k, err))
	}
}

// ScanPrefix iterates over the keys that begin with k, and their values, in key order.
func (t Tables) ScanPrefix(k Key) iter.Seq2[[]byte, []byte] { return t.Scan(k, k.End()) }

// Rows iterates over the rows whose keys begin with k, in key order.
func Rows[T any](t Tables, k Key) iter.Seq[T] { return rowsBetween[T](t, k, k.End()) }

// rowsBetween iterates over the rows whose keys are in [low, high), in key order.
func rowsBetween[T any](t Tables, low, high Key) iter.Seq[T] {
	return convertRows(t.Scan(low, high), func(k, b []byte) (row T) {
		t.Decode(k, b, &row)
		return row
	})
}

// convertRows iterates over what convert returns for the key and the value of each row.
func convertRows[T any](rows iter.Seq2[[]byte, []byte], convert func(k, b []byte) T) iter.Seq[T] {
	return func(yield func(T) bool) {
		for k, b := range rows {
			if !yield(convert(k, b)) {
				return
			}
		}
	}
}

// LoadEach iterates over the rows that get finds for the given IDs. It skips IDs without a row.
func LoadEach[ID, Row any](ids iter.Seq[ID], get func(ID) (Row, bool)) iter.Seq[Row] {
	return func(yield func(Row) bool) {
		for id := range ids {
			if row, ok := get(id); ok && !yield(row) {
				return
			}
		}
	}
}

// Has reports whether there is a row or an index key k.
func (t Tables) Has(k Key) bool {
	_, ok := t.Get(k)
	return ok
}

// FirstKey returns the first key in [low, high), or nil if there is none.
func (t Tables) FirstKey(low, high Key) Key {
	for k := range t.Scan(low, high) {
		return slices.Clone(k)
	}
	return nil
}

// Any reports whether any key begins with k.
func (t Tables) Any(k Key) bool { return t.FirstKey(k, k.End()) != nil }

// texts iterates over what follows the prefix in the keys that begin with it.
func (t Tables) texts(prefix Key) iter.Seq[string] {
	return convertRows(t.ScanPrefix(prefix), func(k, _ []byte) string { return string(k[len(prefix):]) })
}

// Ids iterates over the message IDs at the end of the keys that begin with k.
func (t Tables) Ids(k Key) iter.Seq[mail.ID] { return t.idsBetween(k, k.End()) }

// idsBetween iterates over the message IDs at the end of the keys in [low, high).
func (t Tables) idsBetween(low, high Key) iter.Seq[mail.ID] {
	return convertRows(t.Scan(low, high), func(k, _ []byte) mail.ID { return LastID(k) })
}

// Applied is the position of the state: the last entry that it includes.
type Applied struct {
	Index uint64    `cbor:"1,keyasint"`
	Term  uint64    `cbor:"2,keyasint"`
	Time  mail.Time `cbor:"3,keyasint"` // state machine time
}

// Applied returns the position of the state.
func (t Tables) Applied() Applied {
	var a Applied
	t.Load(AppliedKey, &a)
	return a
}

// Hash returns the SHA-256 of all replicated rows in key order. It is the same on
// all members whose state is at the same index. Members of different releases compare it, so its definition must not change.
func (t Tables) Hash() [sha256.Size]byte {
	sum, _ := t.HashUntil(func() bool { return false })
	return sum
}

// HashUntil is like Hash, but gives up as soon as isStopped returns true, because a large state takes minutes.
func (t Tables) HashUntil(isStopped func() bool) (sum [sha256.Size]byte, isComplete bool) {
	if isStopped() {
		return sum, false
	}

	s := sha256.New()
	var n [8]byte
	for k, v := range t.Scan(ReplicatedLow, ReplicatedHigh) {
		if isStopped() {
			return sum, false
		}
		binary.BigEndian.PutUint32(n[:4], uint32(len(k)))
		binary.BigEndian.PutUint32(n[4:], uint32(len(v)))
		s.Write(n[:])
		s.Write(k)
		s.Write(v)
	}
	return [sha256.Size]byte(s.Sum(nil)), true
}
