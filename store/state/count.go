package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble takes a manifest whose end is cut off or damaged for an interrupted write. It drops the tables that the end
// names, and applies its newest write-ahead log to the older ones. The state then lacks commits in the middle, although
// it has the last one. This file notices such a hole: each commit merges a tally into one row, so that the row
// knows how many commits are present, and how many there should be.

var keyTally = []byte("lcommits")

// tally counts commits. It implements pebble.ValueMerger.
type tally struct {
	Present uint64 // the number of commits that were merged
	Last    uint64 // the highest of their numbers, which begin with 1
}

// tallyMerger has the name of Pebble's default, so that the tools of Pebble can open the tables. No other row is merged.
var tallyMerger = &pebble.Merger{
	Name: pebble.DefaultMerger.Name,
	Merge: func(_, value []byte) (pebble.ValueMerger, error) {
		t := new(tally)
		return t, t.MergeNewer(value)
	},
}

func (t *tally) MergeNewer(value []byte) error {
	if len(value) != len(encodeTally(*t)) {
		return fmt.Errorf("%w: commit counter has invalid length %d", ErrDamaged, len(value))
	}
	t.Present += binary.BigEndian.Uint64(value)
	t.Last = max(t.Last, binary.BigEndian.Uint64(value[8:]))
	return nil
}

func (t *tally) MergeOlder(value []byte) error { return t.MergeNewer(value) }

func (t *tally) Finish(bool) ([]byte, io.Closer, error) { return encodeTally(*t), nil, nil }

func encodeTally(t tally) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 16), t.Present), t.Last)
}

// countCommit calls commit with the tally that it must merge. Commits run one at a time, so that a crash
// can only lose those with the highest numbers.
func (d *DB) countCommit(commit func(tally []byte) error) error {
	d.committing.Lock()
	defer d.committing.Unlock()
	err := commit(encodeTally(tally{Present: 1, Last: d.commits + 1}))
	if err == nil {
		d.commits++
	}
	return err
}

// readTally continues the count of commits. It returns ErrDamaged if commits before the last one are missing.
func (d *DB) readTally() error {
	var t tally
	value, closer, err := engine(d).Get(keyTally)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err == nil {
		err = errors.Join(t.MergeNewer(value), closer.Close())
	}
	if err == nil && t.Present != t.Last {
		err = fmt.Errorf("%w: found only %d of %d commits", ErrDamaged, t.Present, t.Last)
	}
	d.commits = t.Last
	return err
}
