package tables

import (
	"encoding/binary"
	"slices"

	"mailraft/internal/mail"
)

// Starts speeds up finding the first key of an index that is sorted by time, such as TabExpiry. A
// removed key stays in the storage for a while, and a scan from the beginning of the index has to pass all
// removed keys. There may be hundreds of thousands. So Starts remembers up to which time each index is
// empty, and scans begin there. Its keys are the letters of the indexes.
//
// This is right as long as new index keys have the present time or a later one, which is almost always so.
// After a key with an earlier time (see isEarly), the map must be cleared. A nil map remembers nothing.
// Each map serves one goroutine.
type Starts map[byte]mail.Time

// Before returns the first keys of an index that is sorted by time, up to the time
// cut, and at most limit of them.
func (t *Tx) Before(table byte, cut mail.Time, limit int) (old []Key) {
	start := t.Now()
	for k := range t.Scan(Tab(table).Time(t.Starts[table]), Tab(table).End()) {
		at := timeAt(k, 2)
		start = min(start, at)
		if at >= cut {
			break
		}
		if old = append(old, slices.Clone(k)); len(old) == limit {
			break
		}
	}
	if t.Starts != nil {
		t.Starts[table] = start
	}
	return old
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
