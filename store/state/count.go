package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// This file detects commits that Pebble has silently lost.
//
// Pebble lists its data files (SSTables) in a file called the manifest. If the
// end of the manifest is truncated or corrupt, Pebble assumes that a write was
// interrupted. It drops the SSTables listed in that part and replays its newest
// write-ahead log on top of the remaining, older SSTables. The result looks up
// to date because it includes the last commit, but some earlier commits are
// missing.
//
// To catch this, we number the commits and keep a counter row. Each commit
// writes a delta to the row using Pebble's merge operation, and Pebble combines
// the surviving deltas when the row is read. The result says how many commits
// are present, and what the highest commit number is. For example, if commits
// 1, 2 and 5 survive, the count is 3 but the highest number is 5, so there's a
// gap.

// counterKey is the key of the counter row. The 'l' prefix makes it local to
// this member.
var counterKey = []byte("lcommits")

// commitCounter is the value of the counter row. It implements pebble.ValueMerger.
type commitCounter struct {
	Present uint64 // number of commits merged into the row
	Last    uint64 // highest commit number, starting from 1
}

// counterMerger is the merge operator for the counter row, which is the only
// row we merge. It uses the default merger's name so that Pebble's tools can
// open the database.
var counterMerger = &pebble.Merger{
	Name: pebble.DefaultMerger.Name,
	Merge: func(_, value []byte) (pebble.ValueMerger, error) {
		t := new(commitCounter)
		return t, t.MergeNewer(value)
	},
}

func (t *commitCounter) MergeNewer(value []byte) error {
	if len(value) != len(encodeCounter(*t)) {
		return fmt.Errorf("%w: commit counter has invalid length %d", ErrDamaged, len(value))
	}
	t.Present += binary.BigEndian.Uint64(value)
	t.Last = max(t.Last, binary.BigEndian.Uint64(value[8:]))
	return nil
}

func (t *commitCounter) MergeOlder(value []byte) error { return t.MergeNewer(value) }

func (t *commitCounter) Finish(bool) ([]byte, io.Closer, error) { return encodeCounter(*t), nil, nil }

func encodeCounter(t commitCounter) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 16), t.Present), t.Last)
}

// countCommit assigns the next commit number and calls commit, which must merge
// delta into the counter row atomically with its other changes. Commits are
// serialized, so a crash can only lose the highest-numbered ones.
func (d *DB) countCommit(commit func(delta []byte) error) error {
	d.commitMu.Lock()
	defer d.commitMu.Unlock()
	err := commit(encodeCounter(commitCounter{Present: 1, Last: d.commits + 1}))
	if err == nil {
		d.commits++
	}
	return err
}

// loadCommitCount initializes d.commits from the counter row. It returns an
// error wrapping ErrDamaged if there's a gap in the commits.
func (d *DB) loadCommitCount() error {
	var t commitCounter
	value, closer, err := pebbleDB(d).Get(counterKey)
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
