package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Batch collects changes that become visible together, and that a crash keeps or loses together. The
// state machine relies on this: it stores the index of the applied log entry in the same batch as
// the changes of the entry. A batch must be ended by Commit or Discard.
type Batch struct {
	Reader
	b  any // a *pebble.Batch, see engine
	db *DB
}

// NewBatch returns an empty batch. Reads from it also see its own changes.
func (d *DB) NewBatch() *Batch {
	b := engine(d).NewIndexedBatch()
	return &Batch{Reader: reader{src: b, fatal: d.fatal}, b: b, db: d}
}

// changes returns the batch of Pebble.
func changes(b *Batch) *pebble.Batch { return b.b.(*pebble.Batch) }

// Set writes a row.
func (b *Batch) Set(key, value []byte) { b.checkError(changes(b).Set(key, value, nil)) }

// Delete deletes a row. A missing row is no error.
func (b *Batch) Delete(key []byte) { b.checkError(changes(b).Delete(key, nil)) }

// DeleteRange deletes the rows with lower <= key < upper. Use it only for the keys of an index.
// Other rows refer to further rows, so the caller must read such rows before it deletes them.
func (b *Batch) DeleteRange(lower, upper []byte) {
	b.checkError(changes(b).DeleteRange(lower, upper, nil))
}

// Commit makes all changes visible at once, and frees the batch. They are durable
// after the next Sync. Batches become durable in the order of their commits.
func (b *Batch) Commit() {
	defer handleWritePanic(b.db.fatal)
	b.checkError(b.db.countCommit(func(tally []byte) error {
		return errors.Join(changes(b).Merge(keyTally, tally, nil), changes(b).Commit(pebble.NoSync))
	}))
	b.Discard()
}

// Discard frees the batch without its changes.
func (b *Batch) Discard() { _ = changes(b).Close() }

func (b *Batch) checkError(err error) {
	if err != nil {
		b.db.fatal(fmt.Errorf("write state tables: %w", err))
	}
}
