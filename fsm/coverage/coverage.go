// Package coverage is a materialized view that sums up the deliveries in the Safety Net by database and time. So a member
// can tell an operator at any moment how much mail a failover would send again, without reading all of it.
//
// Each member has its own sums in memory. Count reads the deliveries once, after the start of the
// member or after it has installed a snapshot. From then on, the sums follow the log entries. They
// are no part of the replicated state, and no log entry depends on them.
package coverage

import (
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Sums has the sums of all databases.
type Sums struct {
	mu        sync.Mutex
	complete  bool               // guarded by mu; the sums include the deliveries from before the start
	databases map[string]*series // guarded by mu; by the beginning of their keys in TabSafetyNet
	counted   uint64             // guarded by mu; index of the last log entry that Count has read
	count     *count             // guarded by mu; nil if Count is not running
}

// count collects the changes that entries make while Count is running.
type count struct{ commits []commit }

// Sum is a number of deliveries and the size of their messages.
type Sum struct {
	Deliveries int
	Bytes      int64
}

// Hour has the deliveries of one hour.
type Hour struct {
	Begin mail.Time
	Sum
}

// commit has the deliveries that one commit has added or removed.
type commit struct {
	index   uint64 // the commit has ended with this log entry
	changes []tables.HeldChange
}

// New returns the sums for a state. The sums of an empty state are complete. Any other state needs Count.
func New(empty bool) *Sums { return &Sums{complete: empty, databases: map[string]*series{}} }

// Reset forgets all sums, because the state was replaced. They need Count again.
func (s *Sums) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.complete, s.databases, s.count = false, nil, nil
}

// Follow applies the changes of a commit that ended with the log entry index.
func (s *Sums) Follow(index uint64, changes []tables.HeldChange) {
	if len(changes) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.complete && index > s.counted: // Count may have read a commit before Follow is called for it
		s.apply(changes...)
	case s.count != nil:
		s.count.commits = append(s.count.commits, commit{index: index, changes: changes})
	}
}

func (s *Sums) apply(changes ...tables.HeldChange) {
	for _, c := range changes {
		n := 1
		if c.Removed {
			n = -1
		}
		s.seriesOf(databaseOf(c.Key)).change(tables.DeliveryOf(c.Key).At, n, int64(n)*c.Size)
	}
}

func (s *Sums) seriesOf(database string) *series {
	x := s.databases[database]
	if x == nil {
		x = &series{}
		s.databases[database] = x
	}
	return x
}

// databaseOf returns the beginning that the keys of a database have in TabSafetyNet.
func databaseOf(k []byte) string { return string(k[:len(k)-suffixLength]) }

const suffixLength = 8 + len(mail.ID{}) + 2 // time, ID and recipient

// Complete reports whether all deliveries are counted.
func (s *Sums) Complete() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.complete
}

// Total returns the sum of all deliveries to a database.
func (s *Sums) Total(database string) Sum {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.read(database).total
}

// read returns the series of a database, which may be empty. The caller must hold mu while it uses it.
func (s *Sums) read(database string) series {
	if x := s.databases[string(tables.HeldPrefix(database))]; x != nil {
		return *x
	}
	return series{}
}

// Hours returns the deliveries to a database, the oldest hour first. It leaves out hours without
// deliveries.
func (s *Sums) Hours(database string) (hours []Hour) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.read(database).spans {
		if at := hourOf(p.begin); len(hours) == 0 || hours[len(hours)-1].Begin != at {
			hours = append(hours, Hour{Begin: at})
		}
		hours[len(hours)-1].add(p.Deliveries, p.Bytes)
	}
	return hours
}

// Since returns the sum of the deliveries to a database from a time on. The sums are kept for short spans
// of time. If start is within a span, Since reads the later deliveries of that span from t.
func (s *Sums) Since(t tables.Tables, database string, start mail.Time) (sum Sum) {
	// Add up the spans that begin at start or later.
	s.mu.Lock()
	x := s.read(database)
	i := x.find(start)
	isWithin := i >= 0 && x.spans[i].begin < start
	if isWithin || i < 0 {
		i++
	}
	for _, p := range x.spans[i:] {
		sum.add(p.Deliveries, p.Bytes)
	}
	var end mail.Time // of the span; zero: it is the last one
	if i < len(x.spans) {
		end = x.spans[i].begin
	}
	s.mu.Unlock()
	if !isWithin {
		return sum
	}

	// Add the rest of the span that contains start.
	sizes := map[mail.ID]int64{} // a message with a thousand recipients has a large row and a thousand deliveries
	for d := range t.SafetyNet(database, start, end) {
		if _, ok := sizes[d.ID]; !ok {
			m, _ := t.Message(d.ID)
			sizes[d.ID] = m.Content.Size
		}
		sum.add(1, sizes[d.ID])
	}
	return sum
}

// Oldest returns the time of the oldest delivery to a database, or zero if there is none.
func (s *Sums) Oldest(t tables.Tables, database string) mail.Time {
	s.mu.Lock()
	var begin mail.Time // a scan from zero on would pass all keys that were removed lately
	if spans := s.read(database).spans; len(spans) > 0 {
		begin = spans[0].begin
	}
	s.mu.Unlock()
	for d := range t.SafetyNet(database, begin, 0) {
		return d.At
	}
	return 0
}

func (s *Sum) add(n int, bytes int64) {
	s.Deliveries += n
	s.Bytes += bytes
}

func hourOf(at mail.Time) mail.Time { return at.Truncate(time.Hour) }
