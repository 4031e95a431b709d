package tables

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/store/state"

	"github.com/hashicorp/go-hclog"
)

// Tx is the transaction in which commands change the state. It reads the state with the changes that it
// has made so far, and collects them in one batch, so that several log entries are committed together or
// not at all. It also notes what the changes mean for the rest of the member, and for two caches that must never
// outlive the rows behind them: CachedSettings (parameters, members, directory lookups and the like) and Starts.
type Tx struct {
	Tables
	Batch           *state.Batch
	At              Applied      // position and time of the entry that is being applied
	MessagesCreated int          // messages that the current entry has created
	RecipientsRead  int          // the current entry has read this many recipients; see IsSpent
	Freed           int64        // this many contents have lost their last message in this batch
	Scheduled       []Key        // new keys of the delivery queues, in this batch
	Held            []HeldChange // this batch has made these changes to the Safety Net

	Events           []BoundaryEvent // the current entry has caused these events so far
	DirectoryChanged bool            // this batch has changed the directory
	Log              hclog.Logger

	row bytes.Buffer // Put encodes rows in this buffer

	// Starts remembers up to which time each index that is sorted by time is empty, so that scans can begin there.
	// A new key with a past time makes that wrong. Set then changes Starts to nil, which turns the cache off for the
	// rest of the batch, and tells the state machine to clear it after the commit.
	Starts Starts
}

// Now returns the state machine time. It comes from the log entry, never from a
// clock.
func (t *Tx) Now() mail.Time { return t.At.Time }

// Ago returns the time d before now, but at least zero. A negative time in a key
// would sort after all others.
func (t *Tx) Ago(d time.Duration) mail.Time { return max(t.Now().Add(-d), 0) }

// Put encodes and writes a row.
func (t *Tx) Put(k Key, v any) {
	t.row.Reset()
	if err := Enc.MarshalToBuffer(v, &t.row); err != nil {
		t.Fatal(fmt.Errorf("encode state row %q: %w", k, err))
		return
	}
	t.Set(k, t.row.Bytes())
}

// Set writes a row or an index key. Entries change rows only through Set, Delete and
// DeleteRange, because these also keep the caches up to date.
func (t *Tx) Set(k Key, value []byte) {
	t.forgetSettings(k)
	if isEarly(k, t.Now()) {
		t.Starts = nil
	}
	if k[1] == TabDue {
		t.Scheduled = append(t.Scheduled, k)
	}
	t.Batch.Set(k, value)
}

// Delete removes a row or an index key.
func (t *Tx) Delete(k Key) {
	t.forgetSettings(k)
	t.Batch.Delete(k)
}

// DeleteRange removes all keys in [low, high).
func (t *Tx) DeleteRange(low, high Key) {
	t.CachedSettings = nil // the range may include cached rows
	t.Batch.DeleteRange(low, high)
}

// forgetSettings drops the cached settings if k is one of the rows that they are read from. A change of the domains,
// mailboxes or groups also sets DirectoryChanged, so that members check the destinations of queued mail again.
func (t *Tx) forgetSettings(k Key) {
	switch k[1] { // the second byte of a key names its table, and in the directory the third names the kind of row
	case tabDirectory:
		if k[2] == dirGroupVersion || k[2] == dirRefusal { // these parts are not cached
			return
		}
		t.CachedSettings = nil
		t.DirectoryChanged = t.DirectoryChanged || k[2] != dirNextHop
	case tabParam, tabBoundary, tabMember, tabQueueStop, tabDatabase:
		t.CachedSettings = nil
	}
}

// NextKeys returns the keys that begin with base, in order, at most LimitRows(rows) of
// them. If after is set, it returns only later keys, so that the next entry can continue
// there. last is true if no keys are left.
func (t *Tx) NextKeys(base Key, after []byte, rows int) (keys []Key, last bool) {
	low := base
	if after != nil {
		low = KeyAfter(after)
	}
	for k := range t.Scan(low, base.End()) {
		if keys = append(keys, slices.Clone(k)); len(keys) == LimitRows(rows) {
			return keys, false
		}
	}
	return keys, true
}

// IsSpent reports whether an entry must leave further messages to the next entry. A row costs as much as it has
// recipients, so a limit for rows alone would let mail to lists stop all new mail for seconds.
func (t *Tx) IsSpent() bool { return t.RecipientsRead >= mail.RecipientsPerEntry }

// LimitRows returns how many rows one entry may process if its command asks for the
// given number. A command can only ask for less than the limit.
func LimitRows(rows int) int { return min(max(rows, 1), rowsMax) }

const rowsMax = 1000
