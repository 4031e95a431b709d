package state

import (
	"bytes"
	"context"
	"fmt"
)

// Size returns the total disk space used by the database, in bytes.
func (d *DB) Size() int64 { return int64(pebbleDB(d).Metrics().DiskSpaceUsage()) }

// LiveSize returns the approximate on-disk size of the rows, in bytes. It
// excludes recent changes that haven't been flushed to an SSTable, and files
// kept for reuse.
func (d *DB) LiveSize() (n int64) {
	for _, l := range pebbleDB(d).Metrics().Levels {
		n += l.TablesSize
	}
	return n
}

// compactChunkSize is roughly how many bytes Compact rewrites at a time.
const compactChunkSize = 64 << 20

// Compact reclaims the disk space used by deleted rows. Pebble only compacts in
// response to new writes, so an idle database might otherwise never shrink
// after a large deletion.
//
// The work is split into chunks because Pebble runs one compaction at a time. A
// long one would keep level 0 from being compacted, which eventually stalls all
// writes.
func (d *DB) Compact(ctx context.Context) error { return d.compactInChunks(ctx, compactChunkSize) }

func (d *DB) compactInChunks(ctx context.Context, chunkSize uint64) error {
	// Every key starts with 'l' (local) or 'r' (replicated), so "l" to "s"
	// covers the whole database.
	from := []byte("l")
	ends, err := d.chunkBoundaries(chunkSize)
	for _, to := range append(ends, []byte("s")) {
		// Pebble includes both ends of the range, and returns an error unless
		// from is less than to.
		if err == nil && bytes.Compare(from, to) < 0 {
			err = pebbleDB(d).Compact(ctx, from, to, false /* parallelize */)
		}
		from = append(bytes.Clone(to), 0) // the smallest key greater than to
	}
	if err != nil {
		return fmt.Errorf("compact state tables: %w", err)
	}
	return nil
}

// chunkBoundaries returns keys that split the database into chunks of about
// chunkSize bytes. Each key is the last one in its chunk.
func (d *DB) chunkBoundaries(chunkSize uint64) (ends [][]byte, err error) {
	levels, err := pebbleDB(d).SSTables()
	if err != nil {
		return nil, err
	}
	size := uint64(0)
	for _, t := range levels[len(levels)-1] { // the bottom level holds most of the data
		size += t.Size
		if size >= chunkSize {
			ends = append(ends, bytes.Clone(t.Largest.UserKey))
			size = 0
		}
	}
	return ends, nil
}
