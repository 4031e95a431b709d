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
	reader
	b  *pebble.Batch
	db *DB
}

// NewBatch returns an empty batch. Reads from it also see its own changes.
func (d *DB) NewBatch() *Batch {
	b := d.db.NewIndexedBatch()
	return &Batch{reader: reader{src: b, fatal: d.fatal}, b: b, db: d}
}

// Set writes a row.
func (b *Batch) Set(key, value []byte) { b.checkError(b.b.Set(key, value, nil)) }

// Delete deletes a row. A missing row is no error.
func (b *Batch) Delete(key []byte) { b.checkError(b.b.Delete(key, nil)) }

// DeleteRange deletes the rows with lower <= key < upper. Use it only for the keys of an index.
// Other rows refer to further rows, so the caller must read such rows before it deletes them.
func (b *Batch) DeleteRange(lower, upper []byte) { b.checkError(b.b.DeleteRange(lower, upper, nil)) }

// Commit makes all changes visible at once, and frees the batch. They are durable
// after the next Sync. Batches become durable in the order of their commits.
func (b *Batch) Commit() {
	defer handleWritePanic(b.fatal)
	b.checkError(b.db.countCommit(func(tally []byte) error {
		return errors.Join(b.b.Merge(keyTally, tally, nil), b.b.Commit(pebble.NoSync))
	}))
	_ = b.b.Close()
}

// Discard frees the batch without its changes.
func (b *Batch) Discard() { _ = b.b.Close() }

func (b *Batch) checkError(err error) {
	if err != nil {
		b.fatal(fmt.Errorf("write state tables: %w", err))
	}
}
