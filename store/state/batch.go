package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// A Batch is a set of changes that are committed atomically: they become
// visible together, and a crash keeps either all or none of them. The state
// machine relies on this to store a log entry's index along with the changes
// that the entry made.
//
// Every Batch must be finished by calling either Commit or Discard. Write
// errors are reported to [Options.Fatal].
type Batch struct {
	Reader
	b  any // *pebble.Batch; the type is hidden to keep builds fast (see pebbleDB)
	db *DB
}

// NewBatch returns an empty batch. Reads from the batch see its uncommitted changes.
func (d *DB) NewBatch() *Batch {
	b := pebbleDB(d).NewIndexedBatch()
	return &Batch{Reader: reader{src: b, fatal: d.fatal}, b: b, db: d}
}

// Fork returns an independent batch that starts with b's uncommitted changes.
func (b *Batch) Fork() *Batch {
	fork := b.db.NewBatch()
	fork.checkError(pebbleBatch(fork).Apply(pebbleBatch(b), nil))
	return fork
}

// pebbleBatch returns b's underlying Pebble batch.
func pebbleBatch(b *Batch) *pebble.Batch { return b.b.(*pebble.Batch) }

// Size returns the size of the uncommitted changes in bytes.
func (b *Batch) Size() int { return pebbleBatch(b).Len() }

// Set inserts or overwrites a row.
func (b *Batch) Set(key, value []byte) { b.checkError(pebbleBatch(b).Set(key, value, nil)) }

// Delete deletes a row, if it exists.
func (b *Batch) Delete(key []byte) { b.checkError(pebbleBatch(b).Delete(key, nil)) }

// DeleteRange deletes the rows with lower <= key < upper, without reading them.
// Don't use it for rows that refer to other rows that must be deleted along
// with them, because the caller has to read such rows first.
func (b *Batch) DeleteRange(lower, upper []byte) {
	b.checkError(pebbleBatch(b).DeleteRange(lower, upper, nil))
}

// Commit applies the changes atomically and releases the batch. The changes are
// visible immediately, but aren't guaranteed to be durable until the next
// [DB.Sync]. Batches become durable in commit order.
func (b *Batch) Commit() {
	defer handleWritePanic(b.db.fatal)
	// Each commit also updates a counter row, which lets Open detect commits
	// that Pebble has lost (see count.go).
	b.checkError(b.db.countCommit(func(delta []byte) error {
		return errors.Join(pebbleBatch(b).Merge(counterKey, delta, nil), pebbleBatch(b).Commit(pebble.NoSync))
	}))
	b.Discard()
}

// Discard releases the batch without applying its changes.
func (b *Batch) Discard() { _ = pebbleBatch(b).Close() }

func (b *Batch) checkError(err error) {
	if err != nil {
		b.db.fatal(fmt.Errorf("write state tables: %w", err))
	}
}
