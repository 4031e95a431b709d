// Package coverage maintains a materialized view of the Safety Net. It totals
// the deliveries by mailbox database and time, where a delivery is one message
// to one recipient. This lets a member report how much mail a failover would
// resubmit without scanning all of it.
//
// Each database has a series, which is a time-ordered list of spans. A span is
// the total for up to a few dozen consecutive deliveries. It never crosses an
// hour boundary, so spans add up to exact hourly totals.
//
// Each member keeps its own [Sums] in memory. [Sums.Rebuild] scans the
// deliveries once, at startup or after a snapshot is installed, and
// [Sums.Update] then applies the changes from each commit. The sums aren't part
// of the replicated state, and no log entry depends on them.
package coverage

import (
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Sums holds the delivery totals for all databases, as one series each.
//
// Sums is safe for concurrent use, and mu guards all of its fields. Queries
// only return accurate totals while Complete reports true.
type Sums struct {
	mu       sync.Mutex
	complete bool // see Complete
	// databases is keyed by tables.SafetyNetPrefix, since changes arrive as
	// table keys. It may be nil while the sums are incomplete.
	databases    map[string]*series
	scannedIndex uint64   // last log index included in Rebuild's scan
	backlog      *backlog // nil unless Rebuild is running
}

// backlog buffers the commits made while Rebuild is running. Rebuild compares
// the pointer to find out whether Reset was called during its scan.
type backlog struct{ commits []commit }

// Sum is a number of deliveries and their total message size.
type Sum struct {
	Deliveries int
	Bytes      int64
}

// Hour is the total for the hour starting at Begin.
type Hour struct {
	Begin mail.Time
	Sum
}

// commit holds the deliveries added or removed by one state machine commit.
type commit struct {
	index   uint64 // log index of the commit's last entry
	changes []tables.SafetyNetChange
}

// New returns a Sums with no deliveries. If isStateEmpty is set, there's
// nothing to count, so the sums are already complete. Otherwise the caller must
// run Rebuild.
func New(isStateEmpty bool) *Sums {
	return &Sums{complete: isStateEmpty, databases: map[string]*series{}}
}

// Reset discards the sums after the state has been replaced. They remain
// incomplete until the next Rebuild.
func (s *Sums) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.complete, s.databases, s.backlog = false, nil, nil
}

// Update applies the changes from a commit whose last entry has the given log
// index. While the sums are incomplete, it buffers the changes if Rebuild is
// running, and otherwise drops them, since the next scan will see them.
func (s *Sums) Update(index uint64, changes []tables.SafetyNetChange) {
	if len(changes) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.complete && index > s.scannedIndex: // a commit can get here after Rebuild's scan has counted it
		s.apply(changes...)
	case s.backlog != nil:
		s.backlog.commits = append(s.backlog.commits, commit{index: index, changes: changes})
	}
}

func (s *Sums) apply(changes ...tables.SafetyNetChange) {
	for _, c := range changes {
		n := 1
		if c.Removed {
			n = -1
		}
		s.ensureSeries(databasePrefix(c.Key)).change(tables.ParseDelivery(c.Key).At, n, int64(n)*c.Size)
	}
}

func (s *Sums) ensureSeries(prefix string) *series {
	x := s.databases[prefix]
	if x == nil {
		x = &series{}
		s.databases[prefix] = x
	}
	return x
}

// databasePrefix returns the part of a TabSafetyNet key that identifies the
// database, which equals its tables.SafetyNetPrefix.
func databasePrefix(k []byte) string { return string(k[:len(k)-suffixLength]) }

const suffixLength = 8 + len(mail.ID{}) + 2 // what follows the prefix: time, message ID and recipient index

// Complete reports whether the sums include every delivery in the Safety Net.
func (s *Sums) Complete() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.complete
}

// Total returns the sum of all deliveries to database.
func (s *Sums) Total(database string) Sum {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lookupSeries(database).total
}

// lookupSeries returns a shallow copy of the named database's series, which may
// be empty. s.mu must be held for as long as the copy is in use.
func (s *Sums) lookupSeries(database string) series {
	if x := s.databases[string(tables.SafetyNetPrefix(database))]; x != nil {
		return *x
	}
	return series{}
}

// Hours returns the hourly totals for database, oldest first, omitting hours
// with no deliveries.
func (s *Sums) Hours(database string) (hours []Hour) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.lookupSeries(database).spans {
		if at := hourOf(p.begin); len(hours) == 0 || hours[len(hours)-1].Begin != at {
			hours = append(hours, Hour{Begin: at})
		}
		hours[len(hours)-1].add(p.Deliveries, p.Bytes)
	}
	return hours
}

// Since returns the sum of the deliveries to database at or after start. If
// start falls inside a span, that span's total includes earlier deliveries, so
// Since counts the later ones individually by reading them from t.
func (s *Sums) Since(t tables.Tables, database string, start mail.Time) (sum Sum) {
	// Add up the spans that begin at or after start. find returns the last span
	// that begins at or before start, or -1 if there's none, so unless it's an
	// exact match we begin with the next one.
	s.mu.Lock()
	x := s.lookupSeries(database)
	i := x.find(start)
	startsInsideSpan := i >= 0 && x.spans[i].begin < start
	if startsInsideSpan || i < 0 {
		i++
	}
	for _, p := range x.spans[i:] {
		sum.add(p.Deliveries, p.Bytes)
	}
	var end mail.Time // where the spans counted above begin; zero (no limit) if there are none
	if i < len(x.spans) {
		end = x.spans[i].begin
	}
	s.mu.Unlock()
	if !startsInsideSpan {
		return sum
	}

	// Add the rest of the span that contains start.
	sizes := map[mail.ID]int64{} // avoids rereading a large message row for each of its recipients
	for d := range t.SafetyNet(database, start, end) {
		if _, ok := sizes[d.ID]; !ok {
			m, _ := t.Message(d.ID)
			sizes[d.ID] = m.Content.Size
		}
		sum.add(1, sizes[d.ID])
	}
	return sum
}

// Oldest returns the time of the oldest delivery to database, or zero if there
// are none.
func (s *Sums) Oldest(t tables.Tables, database string) mail.Time {
	s.mu.Lock()
	var begin mail.Time // scanning from zero would have to skip every recently deleted key
	if spans := s.lookupSeries(database).spans; len(spans) > 0 {
		begin = spans[0].begin
	}
	s.mu.Unlock()
	for d := range t.SafetyNet(database, begin, 0 /* end */) {
		return d.At
	}
	return 0
}

func (s *Sum) add(n int, bytes int64) {
	s.Deliveries += n
	s.Bytes += bytes
}

func hourOf(at mail.Time) mail.Time { return at.Truncate(time.Hour) }
