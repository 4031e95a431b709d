package tables

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// Starts remembers, for indexes that are sorted by time, up to which time they are
// empty. Its keys are the prefixes that precede the time.
//
// A removed key stays in the storage for a while, and a scan from the beginning of an
// index has to pass all of them. There may be hundreds of thousands.
//
// New index keys almost always have the present time or a later one. After an early
// one (see isEarly), everything must be forgotten. A nil map remembers nothing. Each
// map serves one goroutine.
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
	for k := range t.Scan(Tab(table), Tab(table).End()) {
		return timeAt(k, 2), true
	}
	return 0, false
}

// isEarly reports whether an index key has a time before now. Keys in mail.NoticeQueue do
// not count, because they have no time.
func isEarly(k Key, now mail.Time) bool {
	switch k[1] {
	case TabDue:
		return timeAt(k, len(k)-len(mail.ID{})-8) < now && !bytes.HasPrefix(k[10:], []byte(mail.NoticeQueue+"\x00"))
	case TabExpiry, TabSubmitted, TabRequestEnded:
		return timeAt(k, 2) < now
	}
	return false
}

// timeAt returns the time at position i of a key.
func timeAt(k Key, i int) mail.Time { return mail.Time(binary.BigEndian.Uint64(k[i:])) }
