package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// This file installs Raft snapshots, replacing the member's replicated rows
// with the leader's. We write the new rows to temporary SSTables, then have
// Pebble ingest them, which adds them all to the database atomically.

// installFileFormat is the filename pattern for SSTables that haven't been
// ingested yet.
const installFileFormat = "install-%06d.tmp"

// installFileSize is how many bytes of rows Replace writes before starting a
// new SSTable.
const installFileSize = 64 << 20

// Replace replaces all rows with lower <= key < upper with rows, which must be
// sorted by key. The change is atomic, and is durable once Replace returns. A
// crash leaves either all the old rows or all the new ones.
//
// readError is called after the last row to check that the source was read in
// full. If it returns an error, the database is left unchanged.
func (d *DB) Replace(lower, upper []byte, rows iter.Seq2[[]byte, []byte], readError func() error) error {
	w := installWriter{d: d, from: bytes.Clone(lower), upper: upper}
	if err := w.writeRows(rows); err != nil {
		return errors.Join(fmt.Errorf("write new state tables: %w", err), w.discard())
	}
	if err := readError(); err != nil {
		return errors.Join(fmt.Errorf("read new state: %w", err), w.discard())
	}
	if err := d.countCommit(w.ingest); err != nil {
		return errors.Join(fmt.Errorf("install new state tables: %w", err), w.discard())
	}
	return nil
}

// installWriter writes rows to a series of SSTables, which together cover the
// whole key range being replaced.
type installWriter struct {
	d     *DB
	table *sstable.Writer // SSTable being written, or nil between files
	size  int             // bytes of keys and values in table
	paths []string
	from  []byte // start of the key range that table covers
	upper []byte
}

// writeRows writes rows to one or more SSTables. Even with no rows it writes
// one, since the old rows still have to be deleted.
func (w *installWriter) writeRows(rows iter.Seq2[[]byte, []byte]) error {
	if err := w.createTable(); err != nil {
		return err
	}
	for k, v := range rows {
		if w.size > installFileSize {
			if err := w.closeTable(bytes.Clone(k)); err != nil {
				return err
			}
			if err := w.createTable(); err != nil {
				return err
			}
		}
		w.size += len(k) + len(v)
		if err := w.table.Set(k, v); err != nil {
			return err
		}
	}
	return w.closeTable(w.upper)
}

// ingest atomically adds the SSTables to the database. Like any other commit,
// it must update the counter row that detects lost commits, which takes an
// extra SSTable.
func (w *installWriter) ingest(delta []byte) error {
	if err := w.createTable(); err != nil {
		return err
	}
	err := errors.Join(w.table.Merge(counterKey, delta), w.table.Close())
	w.table = nil
	if err != nil {
		return err
	}
	return pebbleDB(w.d).Ingest(context.Background(), w.paths)
}

func (w *installWriter) createTable() error {
	path := w.d.fs.PathJoin(w.d.dir, fmt.Sprintf(installFileFormat, len(w.paths)))
	f, err := w.d.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w.paths = append(w.paths, path)
	w.table = sstable.NewWriter(objstorageprovider.NewFileWritable(f), w.d.tableOptions)
	w.size = 0
	return nil
}

// closeTable syncs and closes the current SSTable, after adding a range
// deletion for w.from <= key < to. The deletion hides the old rows in that
// range, but doesn't apply to the new rows in the same SSTable. We don't use
// Pebble's excise operation, because that would also remove the old rows from
// open views.
func (w *installWriter) closeTable(to []byte) error {
	err := errors.Join(w.table.DeleteRange(w.from, to), w.table.Close())
	w.from = to
	w.table = nil
	return err
}

// discard removes the files written so far.
func (w *installWriter) discard() error {
	if w.table != nil {
		_ = w.table.Close()
	}
	var err error
	for _, p := range w.paths {
		err = errors.Join(err, w.d.fs.Remove(p))
	}
	return err
}

// removeTempSSTables removes any temporary SSTables left by a crash during Replace.
func removeTempSSTables(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		var n int
		if _, scanErr := fmt.Sscanf(name, installFileFormat, &n); scanErr == nil {
			err = errors.Join(err, fs.Remove(fs.PathJoin(dir, name)))
		}
	}
	return err
}
