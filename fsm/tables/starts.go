package tables

import (
	"encoding/binary"
	"slices"

	"mailraft/internal/mail"
)

// ScanStarts is a cache that speeds up scans of time-ordered indexes such as
// TabExpiry. Deleted keys linger in storage as tombstones, and a scan from the
// start of an index may have to skip hundreds of thousands of them. ScanStarts
// maps an index's table letter to the time before which it's empty, so scans
// can start there.
//
// The cached time is never later than the current log time, so it stays valid
// as long as new keys aren't dated in the past. Such keys are rare, and the
// cache must be cleared after writing one (see isBackdated). A nil map disables
// caching. ScanStarts isn't safe for concurrent use.
type ScanStarts map[byte]mail.Time

// KeysBefore returns up to limit of the oldest keys in a time-ordered index,
// stopping before the time cutoff. It uses and updates t.ScanStarts.
func (t *Tx) KeysBefore(table byte, cutoff mail.Time, limit int) (keys []Key) {
	// The next scan can start at the oldest key that we find, or at the current
	// time if that's earlier or the index is empty.
	start := t.Now()
	for k := range t.Scan(Tab(table).Time(t.ScanStarts[table]), Tab(table).End()) {
		at := timeAt(k, 2)
		start = min(start, at)
		if at >= cutoff {
			break
		}
		if keys = append(keys, slices.Clone(k)); len(keys) == limit {
			break
		}
	}
	if t.ScanStarts != nil {
		t.ScanStarts[table] = start
	}
	return keys
}

// isBackdated reports whether k belongs to a time-ordered index and has a time
// before now.
func isBackdated(k Key, now mail.Time) bool {
	switch k[1] {
	case TabExpiry, TabSubmitted, TabRequestEnded, TabUpdates:
		return timeAt(k, 2) < now
	}
	return false
}

// timeAt decodes the time at byte offset i in k. In a time-ordered index the
// offset is 2, just after the table prefix, whose second byte is the table
// letter.
func timeAt(k Key, i int) mail.Time { return mail.Time(binary.BigEndian.Uint64(k[i:])) }
