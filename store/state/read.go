package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"

	"github.com/cockroachdb/pebble/v2"
)

// A Getter looks up rows by key.
type Getter interface {
	// Get returns a copy of key's value and reports whether the key exists.
	Get(key []byte) ([]byte, bool)
	// GetAll looks up keys, which must be sorted, and yields the index and
	// value of each one that exists. The value is only valid until the next
	// iteration. For many keys, GetAll is faster than calling Get repeatedly.
	GetAll(keys [][]byte) iter.Seq2[int, []byte]
}

// A Reader provides a consistent view of the rows. It's implemented by [View]
// and by [Batch], which also sees its own uncommitted changes.
type Reader interface {
	Getter
	// Scan yields the rows with lower <= key < upper in ascending key order.
	// The key and value are only valid until the next iteration. A batch must
	// not be modified while it's being scanned.
	Scan(lower, upper []byte) iter.Seq2[[]byte, []byte]
	// ScanBack is like Scan, but in descending key order.
	ScanBack(lower, upper []byte) iter.Seq2[[]byte, []byte]
}

// reader implements Reader for both View and Batch. No caller could recover
// from an unreadable table, so a failed read calls fatal (Options.Fatal), which
// stops the process.
type reader struct {
	src   pebble.Reader
	fatal func(error)
}

func (r reader) Get(key []byte) ([]byte, bool) {
	v, c, err := r.src.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false
	}
	if err != nil {
		r.fatal(fmt.Errorf("read state tables: %w", wrapCorruption(err)))
		return nil, false
	}
	defer c.Close()
	return bytes.Clone(v), true
}

func (r reader) GetAll(keys [][]byte) iter.Seq2[int, []byte] {
	return func(yield func(i int, v []byte) bool) {
		r.withIterator(nil, nil, func(it *pebble.Iterator) error {
			for i, k := range keys {
				if !it.SeekGE(k) {
					return nil // no more rows, or an error that withIterator will report
				}
				if !bytes.Equal(it.Key(), k) {
					continue
				}
				if v, err := it.ValueAndErr(); err != nil || !yield(i, v) {
					return err
				}
			}
			return nil
		})
	}
}

func (r reader) Scan(lower, upper []byte) iter.Seq2[[]byte, []byte] {
	return r.scan(lower, upper, (*pebble.Iterator).First, (*pebble.Iterator).Next)
}

func (r reader) ScanBack(lower, upper []byte) iter.Seq2[[]byte, []byte] {
	return r.scan(lower, upper, (*pebble.Iterator).Last, (*pebble.Iterator).Prev)
}

// scan implements Scan and ScanBack. first positions the iterator and next
// advances it, so together they set the direction.
func (r reader) scan(lower, upper []byte, first, next func(*pebble.Iterator) bool) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		r.withIterator(lower, upper, func(it *pebble.Iterator) error {
			for ok := first(it); ok; ok = next(it) {
				if v, err := it.ValueAndErr(); err != nil || !yield(it.Key(), v) {
					return err
				}
			}
			return nil
		})
	}
}

// withIterator calls f with an iterator over the rows with lower <= key <
// upper. Any error is fatal.
func (r reader) withIterator(lower, upper []byte, f func(*pebble.Iterator) error) {
	it, err := r.src.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err == nil {
		err = useAndClose(it, f)
	}
	if err != nil {
		r.fatal(fmt.Errorf("scan state tables: %w", wrapCorruption(err)))
	}
}

// useAndClose calls f and then closes the iterator, even if f panics.
func useAndClose(it *pebble.Iterator, f func(*pebble.Iterator) error) (err error) {
	defer func() { err = errors.Join(err, it.Error(), it.Close()) }()
	return f(it)
}

// A View is a point-in-time snapshot of the database. Reads from it remain
// consistent while new log entries are applied. Close it promptly, since rows
// deleted after it was opened keep using disk space until then.
type View struct {
	Reader
	snap io.Closer
}

// View returns a snapshot of everything committed so far. The caller must close it.
func (d *DB) View() *View {
	s := pebbleDB(d).NewSnapshot()
	return &View{Reader: reader{src: s, fatal: d.fatal}, snap: s}
}

// Close releases the snapshot.
func (v *View) Close() { _ = v.snap.Close() }
