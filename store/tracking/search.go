package tracking

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sync/errgroup"
)

// This file finds tracking records for an administrator who asks what became of a message. Each day has
// its own index: for each term, such as an address, a sorted list of references to records (see key.go).
// A search intersects the lists of its terms, day by day, and then reads the records.

// Query selects records.
type Query struct {
	Terms  [][]string // a record must have at least one term of each list
	Since  mail.Time  // only records from this time on
	Before mail.ID    // only records with a lower ID; zero: all
}

// Search calls yield with the selected records, the newest first, until yield returns false. The
// index has only hashes of terms, and seek may give up, so in rare cases a record does not match, and the caller must check
// each record. Record.Terms is not set. yield must not call methods of the store.
func (s *Store) Search(q Query, yield func(Record) bool) error {
	return s.use(func(db *pebble.DB) error { return searchDays(db, q, yield) })
}

// A search waits for the disk most of the time, because it reads a few blocks in each day and one for each record.
// So it reads several days and records at the same time.
const (
	daysAhead    = 32 // days that are searched at once; covers the default tracking-hold-time
	recordsAhead = 50 // records that are read at once; as many as administrators usually request
	firstRecords = 4  // records that are read at first from an older day, because newer days may have enough
)

// dayResults has the records that were found in one day.
type dayResults struct {
	records chan Record
	err     error // valid when records is closed
}

func searchDays(db *pebble.DB, q Query, yield func(Record) bool) error {
	view := db.NewSnapshot()
	defer view.Close()
	days, err := daysFor(view, q)
	if err != nil {
		return err
	}

	// Each day is searched by a goroutine of its own.
	stopped := make(chan struct{})
	var searching sync.WaitGroup
	defer searching.Wait() // before the view is closed
	defer close(stopped)

	var results []*dayResults
	found := 0
	for i := range days {
		// The newest day is searched alone, because it often has enough records. Then the search reads as many days
		// as probably have recordsAhead records together.
		ahead := min(daysAhead, 1+recordsAhead*i/(found+1))
		for len(results) < min(i+ahead, len(days)) {
			d, batch := days[len(results)], firstRecords
			if d == days[0] {
				batch = recordsAhead
			}
			r := &dayResults{records: make(chan Record)}
			results = append(results, r)
			searching.Go(func() {
				defer close(r.records)
				r.err = searchDay(view, d, q, batch, func(record Record) bool {
					select {
					case r.records <- record:
						return true
					case <-stopped:
						return false
					}
				})
			})
		}

		for record := range results[i].records {
			found++
			if !yield(record) {
				return nil
			}
		}
		if err := results[i].err; err != nil {
			return fmt.Errorf("search tracking records: %w", err)
		}
	}
	return nil
}

// daysFor returns the days in which a query can select records, the newest first. Some of the days may have no
// records, because searching an empty day is faster than finding out first which days are empty.
func daysFor(view *pebble.Snapshot, q Query) (days []day, err error) {
	first, last, err := firstAndLastDay(view)
	if err != nil {
		return nil, err
	}
	if !q.Before.IsZero() {
		last = min(last, dayOf(q.Before))
	}
	for d := int(last); d >= int(first) && day(d).begin()+dayLength > q.Since; d-- {
		days = append(days, day(d))
	}
	return days, nil
}

// searchDay calls yield with the selected records of a day, until it returns false. Before the first call, it reads at
// most batch records.
func searchDay(view *pebble.Snapshot, d day, q Query, batch int, yield func(Record) bool) error {
	var at ref
	if !q.Before.IsZero() && d == dayOf(q.Before) {
		at = refOf(q.Before).next()
	}
	if len(q.Terms) == 0 {
		return scanDay(view, d, at, q.Since, yield)
	}

	matches, err := openLists(view, d, q.Terms, at)
	defer matches.close()
	if err != nil {
		return err
	}

	for at != noRef {
		var refs []ref
		for len(refs) < batch {
			if at, err = matches.seek(at); err != nil {
				return err
			}
			if at == noRef {
				break
			}
			refs = append(refs, at)
			at = at.next()
		}
		batch = recordsAhead

		records, err := readRecords(view, d, refs)
		if err != nil {
			return err
		}

		for _, r := range records {
			if r.ID.IsZero() {
				continue // Trim has deleted the record, but not its terms
			}
			if r.ID.Time() < q.Since || !yield(r) {
				return nil
			}
		}
	}
	return nil
}

// scanDay calls yield with all records of a day, from a reference on. This is much faster than looking up each record.
func scanDay(view *pebble.Snapshot, d day, from ref, since mail.Time, yield func(Record) bool) error {
	all := recordsOf(d)
	rows, err := view.NewIter(&pebble.IterOptions{LowerBound: all, UpperBound: all.ref(noRef)})
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.SeekGE(all.ref(from)); rows.Valid(); rows.Next() {
		r := decodeRecord(d, ref(rows.Key()[len(all):]), slices.Clone(rows.Value()))
		if r.ID.IsZero() {
			continue
		}
		if r.ID.Time() < since || !yield(r) {
			break
		}
	}
	return rows.Error()
}

// readRecords returns records in the order of their references.
func readRecords(view *pebble.Snapshot, d day, refs []ref) ([]Record, error) {
	records := make([]Record, len(refs))
	var reading errgroup.Group
	for i, at := range refs {
		reading.Go(func() (err error) {
			records[i], err = readRecord(view, d, at)
			return err
		})
	}
	return records, reading.Wait()
}

// noRef is greater than the references of all records.
var noRef = ref{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// list iterates over the references of the records of one day that have a term.
type list struct {
	rows   *pebble.Iterator
	prefix key
	at     ref // the present reference, or noRef at the end of the list
}

// seek moves the list to the first reference that is not before target.
func (l *list) seek(target ref) error {
	l.at = noRef
	if l.rows.SeekGE(l.prefix.ref(target)) {
		l.at = ref(l.rows.Key()[len(l.prefix):])
	}
	return l.rows.Error()
}

// conditions has the lists of the terms of a query. A record must be in one list of each
// condition.
type conditions [][]*list

// openLists opens the lists for the terms of a query, and moves them to the first reference from target on. It moves
// the lists concurrently, because each list waits for the disk. The caller must close them, also after an error.
func openLists(view *pebble.Snapshot, d day, terms [][]string, target ref) (conditions, error) {
	c := make(conditions, len(terms))
	var seeking errgroup.Group
	for i, alternatives := range terms {
		for _, text := range alternatives {
			prefix := termOf(d, text)
			rows, err := view.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.ref(noRef)})
			if err != nil {
				return c, errors.Join(err, seeking.Wait())
			}
			l := &list{rows: rows, prefix: prefix}
			c[i] = append(c[i], l)
			seeking.Go(func() error { return l.seek(target) })
		}
	}
	return c, seeking.Wait()
}

func (c conditions) close() {
	for _, lists := range c {
		for _, l := range lists {
			_ = l.rows.Close()
		}
	}
}

// seek returns the first reference from target on that meets all conditions, or noRef. The conditions take
// turns, and each skips ahead to the reference that the previous condition has found. So if one term is
// rare, most references of a frequent term are never read. Two frequent terms may have no record in common for
// millions of turns. So after turnsMax, seek returns the reference that it has reached, and the caller of Search can stop.
func (c conditions) seek(target ref) (ref, error) {
	const turnsMax = 1000
	for turn, met := 0, 0; met < len(c) && target != noRef && turn < turnsMax; turn++ {
		first := noRef
		for _, l := range c[turn%len(c)] {
			if compareRefs(l.at, target) < 0 {
				if err := l.seek(target); err != nil {
					return noRef, err
				}
			}
			if compareRefs(l.at, first) < 0 {
				first = l.at
			}
		}
		met++ // conditions in a row that target meets
		if first != target {
			target = first
			met = 1
		}
	}
	return target, nil
}
