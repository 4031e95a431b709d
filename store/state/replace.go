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

// This file installs a Raft snapshot: it replaces the replicated rows of this member by those of the
// leader. The new rows are written to new Pebble table files, which Pebble then adopts in one step.

// installFile is the name of a table that Replace has written but not installed yet.
const installFile = "install-%06d.tmp"

// installSize is the size in bytes after which Replace begins another table.
const installSize = 64 << 20

// Replace replaces all rows with lower <= key < upper by the given ones, which must be
// sorted by key. The change is atomic and durable: after a crash there are either the
// old rows or all new ones.
//
// readError is called after the last row. If it returns an error, because the source
// could not be read to its end, nothing is changed.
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

// installWriter writes rows to new tables. Together, the tables cover the whole range
// that is replaced.
type installWriter struct {
	d     *DB
	table *sstable.Writer // nil between two tables
	size  int             // of the current table
	paths []string
	from  []byte // start of the range that the current table covers
	upper []byte
}

// writeRows writes the rows to tables. The last table covers the rest of the range, even if there are no rows.
func (w *installWriter) writeRows(rows iter.Seq2[[]byte, []byte]) error {
	if err := w.createTable(); err != nil {
		return err
	}
	for k, v := range rows {
		if w.size > installSize {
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

// ingest installs the tables, together with one that has the tally of this commit.
func (w *installWriter) ingest(tally []byte) error {
	if err := w.createTable(); err != nil {
		return err
	}
	err := errors.Join(w.table.Merge(keyTally, tally), w.table.Close())
	w.table = nil
	if err != nil {
		return err
	}
	return engine(w.d).Ingest(context.Background(), w.paths)
}

func (w *installWriter) createTable() error {
	path := w.d.fs.PathJoin(w.d.dir, fmt.Sprintf(installFile, len(w.paths)))
	f, err := w.d.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w.paths = append(w.paths, path)
	w.table = sstable.NewWriter(objstorageprovider.NewFileWritable(f), w.d.tableOptions)
	w.size = 0
	return nil
}

// closeTable syncs and closes the current table. The table gets a range deletion, which hides the old
// rows from w.from to the given key, but not the rows of the table itself. Pebble could also cut the
// old rows out ("excise"), but that would remove them from open views too.
func (w *installWriter) closeTable(to []byte) error {
	err := errors.Join(w.table.DeleteRange(w.from, to), w.table.Close())
	w.from = to
	w.table = nil
	return err
}

// discard removes all files.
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

// removeUninstalled removes files that a crash during Replace has left.
func removeUninstalled(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		var n int
		if _, mismatch := fmt.Sscanf(name, installFile, &n); mismatch == nil {
			err = errors.Join(err, fs.Remove(fs.PathJoin(dir, name)))
		}
	}
	return err
}
