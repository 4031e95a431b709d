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

// Tables provides read access to the replicated state at one point in time.
// Commands get it from their Tx, where it includes their own changes. All other
// code gets it from a View of the committed state.
//
// Lookups don't return errors. A member can't continue with a corrupt state, so
// they call Fatal instead.
type Tables struct {
	state.Reader
	Fatal          func(error) // called on corruption; normally stops the process
	CachedSettings *Settings   // frequently read rows; nil if they need to be loaded

	// EditedRequests holds the resubmit requests in use by the current log
	// entry, by ID. It's only set in a Tx. See Tx.EditRequest.
	EditedRequests map[uint64]*RequestEdit
}

// View is a read-only snapshot of the state at one applied log index. The
// caller must close it.
type View struct {
	Tables
	V *state.View
}

// Close releases the view.
func (v *View) Close() { v.V.Close() }

// Load decodes the row with key k into v, and reports whether the row exists.
func (t Tables) Load(k Key, v any) bool {
	b, ok := t.Get(k)
	if !ok {
		return false
	}
	t.Decode(k, b, v)
	return true
}

// load is like Tables.Load, but returns the row.
func load[T any](t Tables, k Key) (row T, ok bool) {
	ok = t.Load(k, &row)
	return row, ok
}

// Decode decodes the row with key k and value b into v. It calls t.Fatal on
// failure. Every row was encoded by this package, so a failure means corruption
// that the checksums missed.
func (t Tables) Decode(k, b []byte, v any) {
	if err := Dec.Unmarshal(b, v); err != nil {
		t.Fatal(fmt.Errorf("decode state row %q: %w", k, err))
	}
}

// ScanPrefix iterates over the keys with prefix k and their values, in key order.
func (t Tables) ScanPrefix(k Key) iter.Seq2[[]byte, []byte] { return t.Scan(k, k.End()) }

// Rows iterates over the decoded rows with key prefix k, in key order.
func Rows[T any](t Tables, k Key) iter.Seq[T] { return rowsBetween[T](t, k, k.End()) }

// rowsBetween iterates over the decoded rows with keys in [low, high), in key order.
func rowsBetween[T any](t Tables, low, high Key) iter.Seq[T] {
	return convertRows(t.Scan(low, high), func(k, b []byte) (row T) {
		t.Decode(k, b, &row)
		return row
	})
}

// convertRows maps convert over the keys and values in rows.
func convertRows[T any](rows iter.Seq2[[]byte, []byte], convert func(k, b []byte) T) iter.Seq[T] {
	return func(yield func(T) bool) {
		for k, b := range rows {
			if !yield(convert(k, b)) {
				return
			}
		}
	}
}

// LoadEach iterates over the rows that get returns for ids, skipping any that
// don't exist.
func LoadEach[ID, Row any](ids iter.Seq[ID], get func(ID) (Row, bool)) iter.Seq[Row] {
	return func(yield func(Row) bool) {
		for id := range ids {
			if row, ok := get(id); ok && !yield(row) {
				return
			}
		}
	}
}

// Has reports whether the key k exists.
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

// Any reports whether any key has the prefix k.
func (t Tables) Any(k Key) bool { return t.FirstKey(k, k.End()) != nil }

// keySuffixes iterates over the keys that start with prefix, and yields the
// rest of each key.
func (t Tables) keySuffixes(prefix Key) iter.Seq[string] {
	return convertRows(t.ScanPrefix(prefix), func(k, _ []byte) string { return string(k[len(prefix):]) })
}

// IDs iterates over the keys with prefix k, and yields the message ID at the
// end of each.
func (t Tables) IDs(k Key) iter.Seq[mail.ID] { return t.idsBetween(k, k.End()) }

// idsBetween is like IDs, but for the keys in [low, high).
func (t Tables) idsBetween(low, high Key) iter.Seq[mail.ID] {
	return convertRows(t.Scan(low, high), func(k, _ []byte) mail.ID { return LastID(k) })
}

// Applied identifies the last log entry applied to the state.
type Applied struct {
	Index uint64    `cbor:"1,keyasint"`
	Term  uint64    `cbor:"2,keyasint"`
	Time  mail.Time `cbor:"3,keyasint"` // log time; see Tx.Now
}

// Applied returns the position and time of the last log entry applied.
func (t Tables) Applied() Applied {
	var a Applied
	t.Load(AppliedKey, &a)
	return a
}

// Hash returns the SHA-256 of all replicated rows in key order. It's the same
// on every member at a given log index. Members running different releases
// compare hashes, so the definition must never change.
func (t Tables) Hash() [sha256.Size]byte {
	sum, _ := t.HashUntil(func() bool { return false })
	return sum
}

// HashUntil is like Hash, but returns false as soon as isStopped returns true.
// Hashing a large state can take minutes.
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
