package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"

	"github.com/cockroachdb/pebble/v2"
)

// No read in this file returns an error, because no caller could continue without its tables. A failed
// read stops the process through Options.Fatal instead.

// Getter looks up rows.
type Getter interface {
	// Get returns a copy of the value, and whether the key exists.
	Get(key []byte) ([]byte, bool)
	// GetAll yields the values of the keys that exist, with their positions in keys.
	// The keys must be sorted. A value is valid until the next step. For many keys this
	// is faster than Get.
	GetAll(keys [][]byte) iter.Seq2[int, []byte]
}

// Reader reads the tables as they were at one moment. It is a View, or a Batch, which
// also shows its own changes.
type Reader interface {
	Getter
	// Scan yields the rows with lower <= key < upper in ascending order. Key and value
	// are valid until the next step. A batch must not be changed during its scan.
	Scan(lower, upper []byte) iter.Seq2[[]byte, []byte]
	// ScanBack is like Scan, in descending order.
	ScanBack(lower, upper []byte) iter.Seq2[[]byte, []byte]
}

// reader implements Reader for both View and Batch.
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
		r.fatal(fmt.Errorf("read state tables: %w", markDamage(err)))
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
					return nil // at the end; withIterator reports an error, if any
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

// withIterator calls f with an iterator over lower <= key < upper. Errors are fatal.
func (r reader) withIterator(lower, upper []byte, f func(*pebble.Iterator) error) {
	it, err := r.src.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err == nil {
		err = useAndClose(it, f)
	}
	if err != nil {
		r.fatal(fmt.Errorf("scan state tables: %w", markDamage(err)))
	}
}

// useAndClose closes the iterator even if f panics.
func useAndClose(it *pebble.Iterator, f func(*pebble.Iterator) error) (err error) {
	defer func() { err = errors.Join(err, it.Error(), it.Close()) }()
	return f(it)
}

// View shows the tables as they were when it was opened, so that several reads are consistent while
// further log entries are applied. Until the view is closed, the disk space of rows that were deleted
// since then is not freed.
type View struct {
	Reader
	snap io.Closer
}

// View opens a view of all committed changes.
func (d *DB) View() *View {
	s := engine(d).NewSnapshot()
	return &View{Reader: reader{src: s, fatal: d.fatal}, snap: s}
}

// Close frees the view.
func (v *View) Close() { _ = v.snap.Close() }
