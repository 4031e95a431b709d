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

// This file implements searching. Each day has its own inverted index (see
// key.go), which maps a term to a posting list: the sorted refs of the records
// that contain it. Starting with the newest day, we intersect the posting lists
// for the query's terms and then read the matching records.
//
// Refs sort newest first, so moving to a greater ref goes back in time. A
// search therefore starts at Query.Before and ends at the first record older
// than Query.Since.

// A Query selects records. The zero Query matches all of them.
type Query struct {
	Terms  [][]string // an AND of ORs: {{"a", "b"}, {"c"}} means (a or b) and c; an empty OR matches nothing
	Since  mail.Time  // earliest time, inclusive
	Before mail.ID    // exclusive upper bound on IDs, or zero for none
}

// Search calls yield for each record that matches q, newest first, until yield
// returns false. Record.Terms isn't populated. yield must not call the Store's
// methods.
//
// The caller must check each record, because there are occasional false
// positives. They come from hash collisions in the index, and from limiting the
// work done between calls to yield.
func (s *Store) Search(q Query, yield func(Record) bool) error {
	return s.withDB(func(db *pebble.DB) error { return searchDays(db, q, yield) })
}

// Searches are I/O bound, reading a few blocks per day and one per record. To
// hide the latency, we read ahead across both days and records.
const (
	daysAhead        = 32 // limit on days searched concurrently; covers the default retention period (tracking-hold-time)
	recordsAhead     = 50 // records read concurrently; about what a typical search asks for
	initialBatchSize = 4  // records read at first for each day but the newest; small because newer days may be enough
)

// dayResults streams the matches from one day. The channel is unbuffered, so a
// day that's searched ahead reads one batch and then waits for its turn.
type dayResults struct {
	records chan Record
	err     error // valid once records is closed
}

// searchDays implements Search. It searches days concurrently, but yields their
// results in order.
func searchDays(db *pebble.DB, q Query, yield func(Record) bool) error {
	snapshot := db.NewSnapshot()
	defer snapshot.Close()
	days, err := daysToSearch(snapshot, q)
	if err != nil {
		return err
	}

	stopped := make(chan struct{})
	var wg sync.WaitGroup
	defer wg.Wait() // the goroutines must exit before the snapshot is closed
	defer close(stopped)

	// results[i] belongs to days[i], and is added when that day's search starts.
	var results []*dayResults
	found := 0
	for i := range days {
		// ahead is how many days, starting with days[i], should be in progress.
		// It's 1 for the newest day, which often has enough matches by itself.
		// After that, we've seen found matches in i days, and use that rate to
		// estimate how many days it will take to get recordsAhead more.
		ahead := min(daysAhead, 1+recordsAhead*i/(found+1))
		for len(results) < min(i+ahead, len(days)) {
			d, batchSize := days[len(results)], initialBatchSize
			if d == days[0] {
				batchSize = recordsAhead
			}
			r := &dayResults{records: make(chan Record)}
			results = append(results, r)
			wg.Go(func() {
				defer close(r.records)
				r.err = searchDay(snapshot, d, q, batchSize, func(record Record) bool {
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

// daysToSearch returns the days that could contain matches for q, newest first.
// It may include empty days (such as day 0, if the store is empty), since
// searching them is cheaper than ruling them out.
func daysToSearch(snapshot *pebble.Snapshot, q Query) (days []day, err error) {
	first, last, err := firstAndLastDay(snapshot)
	if err != nil {
		return nil, err
	}
	if !q.Before.IsZero() {
		last = min(last, dayOf(q.Before))
	}
	for d := int(last); d >= int(first) && day(d).start()+dayLength > q.Since; d-- {
		days = append(days, day(d))
	}
	return days, nil
}

// searchDay calls yield for each matching record on day d, until yield returns
// false. It reads records in batches: at most batchSize before the first call
// to yield, and recordsAhead at a time after that.
func searchDay(snapshot *pebble.Snapshot, d day, q Query, batchSize int, yield func(Record) bool) error {
	// at is where the search continues. The zero ref is the newest end of the
	// day, and next skips q.Before itself.
	var at ref
	if !q.Before.IsZero() && d == dayOf(q.Before) {
		at = refOf(q.Before).next()
	}
	if len(q.Terms) == 0 {
		return scanDay(snapshot, d, at, q.Since, yield)
	}

	matches, err := openPostingLists(snapshot, d, q.Terms, at)
	defer matches.close()
	if err != nil {
		return err
	}

	for at != endRef {
		var refs []ref
		for len(refs) < batchSize {
			if at, err = matches.seek(at); err != nil {
				return err
			}
			if at == endRef {
				break
			}
			refs = append(refs, at)
			at = at.next()
		}
		batchSize = recordsAhead

		records, err := readRecords(snapshot, d, refs)
		if err != nil {
			return err
		}

		for _, r := range records {
			if r.ID.IsZero() {
				continue // stale index entry for a record that Trim deleted
			}
			if r.ID.Time() < q.Since || !yield(r) {
				return nil
			}
		}
	}
	return nil
}

// scanDay calls yield for each of day d's records, starting at from, until it
// reaches one older than since or yield returns false. This is much faster than
// looking them up individually.
func scanDay(snapshot *pebble.Snapshot, d day, from ref, since mail.Time, yield func(Record) bool) error {
	prefix := recordPrefix(d)
	rows, err := snapshot.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.withRef(endRef)})
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.SeekGE(prefix.withRef(from)); rows.Valid(); rows.Next() {
		// Clone the value, because the record's Body points into it and the
		// iterator reuses it. The ID is zero if the value is too short to
		// decode.
		r := decodeRecord(d, ref(rows.Key()[len(prefix):]), slices.Clone(rows.Value()))
		if r.ID.IsZero() {
			continue
		}
		if r.ID.Time() < since || !yield(r) {
			break
		}
	}
	return rows.Error()
}

// readRecords reads records concurrently and returns them in the same order as
// refs. Missing records have a zero ID.
func readRecords(snapshot *pebble.Snapshot, d day, refs []ref) ([]Record, error) {
	records := make([]Record, len(refs))
	var g errgroup.Group
	for i, at := range refs {
		g.Go(func() (err error) {
			records[i], err = readRecord(snapshot, d, at)
			return err
		})
	}
	return records, g.Wait()
}

// endRef sorts after the refs of all records. It serves as an upper bound, and
// as the position of a list that has no more entries.
var endRef = ref{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// postingList iterates over the refs of the records that contain one term on one day.
type postingList struct {
	rows   *pebble.Iterator
	prefix key
	at     ref // current position, or endRef at the end
}

// seek moves to the first ref >= target.
func (l *postingList) seek(target ref) error {
	l.at = endRef
	if l.rows.SeekGE(l.prefix.withRef(target)) {
		l.at = ref(l.rows.Key()[len(l.prefix):])
	}
	return l.rows.Error()
}

// conditions holds a query's posting lists as an AND of ORs. To match, a record
// must appear in at least one list from each inner slice.
type conditions [][]*postingList

// openPostingLists opens a posting list for each term and positions it at the
// first ref >= target. The seeks run concurrently because each one waits for
// the disk. The caller must close the result, even on error.
func openPostingLists(snapshot *pebble.Snapshot, d day, terms [][]string, target ref) (conditions, error) {
	c := make(conditions, len(terms))
	var g errgroup.Group
	for i, alternatives := range terms {
		for _, term := range alternatives {
			prefix := termPrefix(d, term)
			rows, err := snapshot.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.withRef(endRef)})
			if err != nil {
				return c, errors.Join(err, g.Wait())
			}
			l := &postingList{rows: rows, prefix: prefix}
			c[i] = append(c[i], l)
			g.Go(func() error { return l.seek(target) })
		}
	}
	return c, g.Wait()
}

func (c conditions) close() {
	for _, lists := range c {
		for _, l := range lists {
			_ = l.rows.Close()
		}
	}
}

// seek returns the first ref >= target that satisfies all conditions, or endRef
// if there is none.
//
// This is a leapfrog join. Each condition in turn skips ahead to its first ref
// >= target, which becomes the new target. It's a match once every condition
// has landed on the same ref. If one term is rare, we never read most of a
// common term's list. However, two common terms can go for millions of turns
// without a match. After maxTurns, seek therefore returns its current position
// as a false positive, giving Search's caller a chance to stop.
func (c conditions) seek(target ref) (ref, error) {
	const maxTurns = 1000
	for turn, met := 0, 0; met < len(c) && target != endRef && turn < maxTurns; turn++ {
		// Find the lowest ref >= target in any of this condition's lists.
		first := endRef
		for _, l := range c[turn%len(c)] {
			if compareRefs(l.at, target) < 0 {
				if err := l.seek(target); err != nil {
					return endRef, err
				}
			}
			if compareRefs(l.at, first) < 0 {
				first = l.at
			}
		}
		met++ // number of consecutive conditions that target satisfies
		if first != target {
			target = first
			met = 1
		}
	}
	return target, nil
}
