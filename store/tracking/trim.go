package tracking

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"mailraft/mail"

	"github.com/cockroachdb/pebble/v2"
)

// Trim deletes the records of all days that ended before the given time. Then it deletes the
// oldest days until the store needs at most sizeMax bytes, if necessary also the newest one.
func (s *Store) Trim(before mail.Time, sizeMax int64) error {
	var end key // of the deleted days; nil: none
	err := s.use(func(db *pebble.DB) (err error) {
		if end, err = findSurplus(db, before, sizeMax); err != nil || end == nil {
			return err
		}
		return db.DeleteRange(day(0).key(), end, pebble.NoSync)
	})
	if err == nil && end != nil {
		err = s.releaseSpace(end)
	}
	if err != nil {
		return fmt.Errorf("delete old tracking records: %w", err)
	}
	return nil
}

// findSurplus returns the key after the newest day that must be deleted, or nil if there is no such day.
func findSurplus(db *pebble.DB, before mail.Time, sizeMax int64) (key, error) {
	days, err := daysOf(db)
	if err != nil {
		return nil, err
	}
	var size int64
	for _, d := range days { // the newest first
		used, err := db.EstimateDiskUsage(d.key(), (d + 1).key())
		if err != nil {
			return nil, err
		}
		if size += int64(used); size > sizeMax || d.begin()+dayLength <= before {
			return (d + 1).key(), nil
		}
	}
	return nil, nil
}

// releaseSpace rewrites the files that have deleted records before end. Pebble removes only files without any other
// record at once. If this takes longer than flushTime, Pebble does the rest later.
func (s *Store) releaseSpace(end key) error {
	if err := s.Flush(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	err := s.use(func(db *pebble.DB) error { return db.Compact(ctx, day(0).key(), end, false) })
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// Size returns the bytes that the store needs on disk, including deleted records whose space is not released yet.
func (s *Store) Size() (bytes int64, err error) {
	err = s.use(func(db *pebble.DB) error {
		bytes = int64(db.Metrics().DiskSpaceUsage())
		return nil
	})
	return bytes, err
}

// mustID returns the ID in the key of a record, without the first bytes of its log index.
func mustID(d day, k key) mail.ID { return ref(k[len(k)-len(ref{}):]).id(d, 0) }

// Oldest returns the time from which on there are records. It is zero if there are none.
func (s *Store) Oldest() (at mail.Time, err error) {
	err = s.use(func(db *pebble.DB) (err error) {
		at, err = findOldest(db)
		return err
	})
	return at, err
}

func findOldest(db *pebble.DB) (mail.Time, error) {
	d, _, err := spanOf(db)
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
	return mustID(d, rows.Key()).Time(), nil
}

// spanOf returns the first and the last day that have records. Both are zero if there are none.
func spanOf(r pebble.Reader) (first, last day, err error) {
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

// daysOf returns the days that have records, the newest first. It waits for the disk for each of them.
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
