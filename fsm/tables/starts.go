package tables

import (
	"encoding/binary"
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// Starts speeds up finding the first key of an index that is sorted by time, such as TabExpiry. A
// removed key stays in the storage for a while, and a scan from the beginning of the index has to pass all
// removed keys. There may be hundreds of thousands. So Starts remembers up to which time each index is
// empty, and scans begin there. Its keys are the prefixes that precede the time.
//
// This is right as long as new index keys have the present time or a later one, which is almost always so.
// After a key with an earlier time (see isEarly), the map must be cleared. A nil map remembers nothing.
// Each map serves one goroutine.
type Starts map[string]mail.Time

// Scan iterates over the keys that consist of prefix, a time, and more. now is the
// time of the state.
func (s Starts) Scan(t Tables, prefix Key, now mail.Time) iter.Seq[Key] {
	return func(yield func(Key) bool) {
		start := now
		for k := range t.Scan(slices.Clone(prefix).Time(s[string(prefix)]), prefix.End()) {
			start = min(start, timeAt(k, len(prefix)))
			if !yield(k) {
				break
			}
		}
		if s != nil {
			s[string(prefix)] = start
		}
	}
}

// Before returns the first keys of an index that is sorted by time, up to the time
// cut, and at most limit of them.
func (t *Tx) Before(table byte, cut mail.Time, limit int) (old []Key) {
	for k := range t.Starts.Scan(t.Tables, Tab(table), t.Now()) {
		if timeAt(k, 2) >= cut {
			break
		}
		if old = append(old, slices.Clone(k)); len(old) == limit {
			break
		}
	}
	return old
}

// First returns the time of the first key of an index that is sorted by time. It
// returns false if the index is empty.
func (t Tables) First(table byte) (at mail.Time, ok bool) {
	for k := range t.ScanPrefix(Tab(table)) {
		return timeAt(k, 2), true
	}
	return 0, false
}

// isEarly reports whether an index key has a time before now.
func isEarly(k Key, now mail.Time) bool {
	switch k[1] {
	case TabExpiry, TabSubmitted, TabRequestEnded:
		return timeAt(k, 2) < now
	}
	return false
}

// timeAt returns the time at position i of a key.
func timeAt(k Key, i int) mail.Time { return mail.Time(binary.BigEndian.Uint64(k[i:])) }
