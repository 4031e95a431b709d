package tracking

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sync/errgroup"
)

// Trim keeps the tracking records within their limits of age and size, so that they do not take the disk
// space that mail needs. It deletes the records of all days that ended before the given time. Then it
// deletes the oldest days until the store needs at most sizeMax bytes. If the newest day alone is larger,
// its older half is deleted.
//
// All keys begin with their day, so whole days are one range of keys. Within a day, the key of a record ends
// with a reference (ref), which sorts the newest record first.
func (s *Store) Trim(before mail.Time, sizeMax int64) error {
	err := s.use(func(db *pebble.DB) error {
		surplus, err := findSurplus(db, before, sizeMax)
		for _, keys := range surplus {
			err = errors.Join(err, deleteSpan(db, keys))
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("delete old tracking records: %w", err)
	}
	return nil
}

// span is the keys from begin up to, but not including, end.
type span struct{ begin, end key }

// findSurplus returns the keys that Trim must delete.
func findSurplus(db *pebble.DB, before mail.Time, sizeMax int64) (surplus []span, err error) {
	var size int64
	for i, end := 0, keyPosition; ; i++ { // the days that have records, the newest first
		last, err := findKey(db, span{end: end}, (*pebble.Iterator).Last)
		if last == nil {
			return surplus, err
		}
		d := dayIn(last)
		end = d.key()
		used, err := db.EstimateDiskUsage(d.key(), (d + 1).key())
		if err != nil {
			return nil, err
		}
		size += int64(used)
		isExpired := d.begin()+dayLength <= before
		switch {
		case isExpired, i > 0 && size > sizeMax: // this day and all older days
			return append(surplus, span{begin: day(0).key(), end: (d + 1).key()}), nil
		case size > sizeMax: // the newest day alone is too large
			// Half of the limit is left for the terms, the keys by which a search finds the records.
			if surplus, err = findOlderHalf(db, d, uint64(sizeMax/2)); err != nil {
				return nil, err
			}
		}
	}
}

// findOlderHalf returns the older half of the records of a day if they need more than sizeMax bytes. Their terms stay
// until the whole day is deleted.
func findOlderHalf(db *pebble.DB, d day, sizeMax uint64) ([]span, error) {
	all := recordsOf(d)
	if used, err := db.EstimateDiskUsage(all, all.ref(noRef)); err != nil || used <= sizeMax {
		return nil, err
	}
	newest, newestErr := findTime(db, d, (*pebble.Iterator).First)
	oldest, oldestErr := findTime(db, d, (*pebble.Iterator).Last)
	if err := errors.Join(newestErr, oldestErr); err != nil || oldest == 0 {
		return nil, err
	}
	middle := mail.NewID((newest+oldest)/2+1, 0, 0)
	if dayOf(middle) != d {
		return nil, nil // all records are from the last millisecond of the day
	}
	return []span{{begin: all.ref(refOf(middle)), end: all.ref(noRef)}}, nil // older records have higher keys
}

// deleteSpan deletes keys, and rewrites the files that have them, because Pebble would keep their space for long. If
// rewriting takes longer than flushTime, Pebble does the rest later.
func deleteSpan(db *pebble.DB, keys span) error {
	if err := db.DeleteRange(keys.begin, keys.end, pebble.NoSync); err != nil {
		return err
	}
	if err := flush(db); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	if err := db.Compact(ctx, keys.begin, keys.end, false); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// Size returns the bytes that the store needs on disk, including deleted records whose space is not freed yet.
func (s *Store) Size() (bytes int64, err error) {
	err = s.use(func(db *pebble.DB) error {
		bytes = int64(db.Metrics().DiskSpaceUsage())
		return nil
	})
	return bytes, err
}

// Oldest returns the time of the oldest record, or zero if there are no records.
func (s *Store) Oldest() (at mail.Time, err error) {
	err = s.use(func(db *pebble.DB) error {
		d, _, err := firstAndLastDay(db)
		if err == nil {
			at, err = findTime(db, d, (*pebble.Iterator).Last)
		}
		return err
	})
	return at, err
}

// firstAndLastDay returns the first and the last day that have records. Both are zero if there are none.
func firstAndLastDay(r pebble.Reader) (first, last day, err error) {
	var reading errgroup.Group
	findDay := func(d *day, move edge) {
		reading.Go(func() error {
			k, err := findKey(r, span{end: keyPosition}, move)
			if k != nil {
				*d = dayIn(k)
			}
			return err
		})
	}
	findDay(&first, (*pebble.Iterator).First)
	findDay(&last, (*pebble.Iterator).Last)
	if err = reading.Wait(); err != nil {
		err = fmt.Errorf("find date range of tracking records: %w", err)
	}
	return first, last, err
}

// edge moves an iterator to its first or its last key.
type edge func(*pebble.Iterator) bool

// findTime returns the time of the record at an edge of a day, or zero if the day has none. The first record is the newest.
func findTime(r pebble.Reader, d day, move edge) (mail.Time, error) {
	all := recordsOf(d)
	k, err := findKey(r, span{begin: all, end: all.ref(noRef)}, move)
	if k == nil {
		return 0, err
	}
	return ref(k[len(all):]).id(d, 0).Time(), nil
}

// findKey returns the key at an edge of a span. It returns nil if the span is empty, and after an error.
func findKey(r pebble.Reader, keys span, move edge) (key, error) {
	rows, err := r.NewIter(&pebble.IterOptions{LowerBound: keys.begin, UpperBound: keys.end})
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	if !move(rows) {
		return nil, rows.Error()
	}
	return slices.Clone(rows.Key()), nil
}
