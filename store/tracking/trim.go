package tracking

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2"
)

// Trim keeps the tracking records within their limits of age and size, so that they do not take the disk
// space that mail needs. It deletes the records of all days that ended before the given time. Then it
// deletes the oldest days until the store needs at most sizeMax bytes. If the newest day alone is larger,
// its older half is deleted.
//
// All keys begin with their day, so whole days are one range of keys. Within a day, the key of a record ends
// with a reference (ref), which sorts the newest record first.
func (s *Store) Trim(before mail.Time, sizeMax int64) error {
	var surplus []span
	err := s.use(func(db *pebble.DB) (err error) {
		surplus, err = findSurplus(db, before, sizeMax)
		return err
	})
	for _, keys := range surplus {
		err = errors.Join(err, s.deleteSpan(keys))
	}
	if err != nil {
		return fmt.Errorf("delete old tracking records: %w", err)
	}
	return nil
}

// span is the keys from begin up to, but not including, end.
type span struct{ begin, end key }

// findSurplus returns the keys that Trim must delete.
func findSurplus(db *pebble.DB, before mail.Time, sizeMax int64) (surplus []span, err error) {
	days, err := daysOf(db)
	if err != nil {
		return nil, err
	}
	var size int64
	for i, d := range days { // the newest first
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
	return surplus, nil
}

// findOlderHalf returns the older half of the records of a day if they need more than sizeMax bytes. Their terms stay
// until the whole day is deleted.
func findOlderHalf(db *pebble.DB, d day, sizeMax uint64) ([]span, error) {
	all := recordsOf(d)
	if used, err := db.EstimateDiskUsage(all, all.ref(noRef)); err != nil || used <= sizeMax {
		return nil, err
	}
	rows, err := db.NewIter(&pebble.IterOptions{LowerBound: all, UpperBound: all.ref(noRef)})
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	if !rows.First() {
		return nil, rows.Error()
	}
	newest := idInKey(d, rows.Key())
	if !rows.Last() {
		return nil, rows.Error()
	}
	oldest := idInKey(d, rows.Key())
	middle := mail.NewID((newest.Time()+oldest.Time())/2+1, 0, 0)
	if dayOf(middle) != d {
		return nil, nil // all records are from the last millisecond of the day
	}
	return []span{{begin: all.ref(refOf(middle)), end: all.ref(noRef)}}, nil // older records have higher keys
}

// deleteSpan deletes keys, and rewrites the files that have them, because Pebble would keep their space for long. If
// rewriting takes longer than flushTime, Pebble does the rest later.
func (s *Store) deleteSpan(keys span) error {
	err := s.use(func(db *pebble.DB) error { return db.DeleteRange(keys.begin, keys.end, pebble.NoSync) })
	if err != nil {
		return err
	}
	if err := s.Flush(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	err = s.use(func(db *pebble.DB) error { return db.Compact(ctx, keys.begin, keys.end, false) })
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// Size returns the bytes that the store needs on disk, including deleted records whose space is not freed yet.
func (s *Store) Size() (bytes int64, err error) {
	err = s.use(func(db *pebble.DB) error {
		bytes = int64(db.Metrics().DiskSpaceUsage())
		return nil
	})
	return bytes, err
}

// idInKey returns the ID in the key of a record, without the first bytes of its log index.
func idInKey(d day, k key) mail.ID { return ref(k[len(k)-len(ref{}):]).id(d, 0) }

// Oldest returns the time of the oldest record, or zero if there are no records.
func (s *Store) Oldest() (at mail.Time, err error) {
	err = s.use(func(db *pebble.DB) (err error) {
		at, err = findOldest(db)
		return err
	})
	return at, err
}

func findOldest(db *pebble.DB) (mail.Time, error) {
	d, _, err := firstAndLastDay(db)
	if err != nil {
		return 0, err
	}
	rows, err := db.NewIter(&pebble.IterOptions{LowerBound: recordsOf(d), UpperBound: recordsOf(d).ref(noRef)})
	if err != nil {
		return 0, fmt.Errorf("read the oldest tracking record: %w", err)
	}
	defer rows.Close()
	if !rows.Last() {
		return 0, rows.Error()
	}
	return idInKey(d, rows.Key()).Time(), nil
}

// firstAndLastDay returns the first and the last day that have records. Both are zero if there are none.
func firstAndLastDay(r pebble.Reader) (first, last day, err error) {
	var errs [2]error
	var reading sync.WaitGroup
	reading.Go(func() { first, errs[0] = dayAt(r, (*pebble.Iterator).First) })
	reading.Go(func() { last, errs[1] = dayAt(r, (*pebble.Iterator).Last) })
	reading.Wait()
	if err = errors.Join(errs[:]...); err != nil {
		err = fmt.Errorf("find the first and the last day of tracking records: %w", err)
	}
	return first, last, err
}

// dayAt returns the day of the key to which move moves an iterator, or zero if there is none.
func dayAt(r pebble.Reader, move func(*pebble.Iterator) bool) (day, error) {
	rows, err := r.NewIter(&pebble.IterOptions{UpperBound: keyPosition})
	if err != nil {
		return 0, err
	}
	defer rows.Close()
	if !move(rows) {
		return 0, rows.Error()
	}
	return dayIn(rows.Key()), nil
}

// daysOf returns the days that have records, the newest first. It is slow, because it waits for the disk for each day.
func daysOf(r pebble.Reader) (days []day, err error) {
	rows, err := r.NewIter(&pebble.IterOptions{UpperBound: keyPosition})
	if err != nil {
		return nil, fmt.Errorf("list the days of tracking records: %w", err)
	}
	defer rows.Close()
	for ok := rows.Last(); ok; {
		d := dayIn(rows.Key())
		days = append(days, d)
		ok = rows.SeekLT(d.key())
	}
	return days, rows.Error()
}
