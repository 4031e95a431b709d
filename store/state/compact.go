package state

import (
	"bytes"
	"context"
	"fmt"
)

// Size returns the disk space of the tables in bytes.
func (d *DB) Size() int64 { return int64(engine(d).Metrics().DiskSpaceUsage()) }

// LiveSize returns the approximate size of the rows on disk in bytes. It does not
// include the changes of the last minutes, which are not in a table file yet, or files
// that are kept for reuse.
func (d *DB) LiveSize() (n int64) {
	for _, l := range engine(d).Metrics().Levels {
		n += l.TablesSize
	}
	return n
}

// compactPiece is the size of the tables that one compaction of Compact rewrites.
const compactPiece = 64 << 20

// Compact frees the disk space of deleted rows by rewriting the tables. Pebble does
// this only when further rows are written, so after the last large deletion it may never
// happen.
//
// Compact works in pieces, because Pebble runs only one compaction at a time. A long compaction
// would keep Pebble from compacting the newest rows (level 0), and then all writes would stop.
func (d *DB) Compact(ctx context.Context) error { return d.compactPieces(ctx, compactPiece) }

func (d *DB) compactPieces(ctx context.Context, pieceSize uint64) error {
	// All keys begin with 'l' or 'r', so the range from "l" to "s" contains all rows.
	from := []byte("l")
	ends, err := d.splitTables(pieceSize)
	for _, to := range append(ends, []byte("s")) {
		if err == nil && bytes.Compare(from, to) < 0 {
			err = engine(d).Compact(ctx, from, to, false)
		}
		from = append(bytes.Clone(to), 0) // the first key after to
	}
	if err != nil {
		return fmt.Errorf("compact state tables: %w", err)
	}
	return nil
}

// splitTables returns keys that divide the tables into pieces of about the given size.
func (d *DB) splitTables(pieceSize uint64) (ends [][]byte, err error) {
	levels, err := engine(d).SSTables()
	if err != nil {
		return nil, err
	}
	size := uint64(0)
	for _, t := range levels[len(levels)-1] { // the last level has most of the rows
		size += t.Size
		if size >= pieceSize {
			ends = append(ends, bytes.Clone(t.Largest.UserKey))
			size = 0
		}
	}
	return ends, nil
}
