package status

import (
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A scan reads every active message, which takes microseconds per message. Programs request the status and the
// metrics again and again, so the scans for them are limited and reused.
const (
	queueScanMax  = 50_000 // messages
	queueScanTime = 10 * time.Second
	scanPause     = 200         // least time between two scans, as a multiple of the time that the last one took
	scanPauseMax  = time.Minute // the last scan may have been slow only because the host was busy

	longQueue  = 10_000 // messages from which on a status for administrators may reuse a scan, too
	watchPause = 10     // scanPause for these statuses, which administrators may request every second
)

// scans has the latest scan of the queue.
type scans struct {
	queue latest[queueScan]
	long  atomic.Bool // the last scan found longQueue messages
}

// recentQueue returns a scan of the queue. It is at most queueScanTime old, or scanPauseMax if
// scans take long.
func (s *scans) recentQueue(v *tables.View) *queueScan {
	return s.queue.get(queueScanTime, scanPauseMax, scanPause, func() *queueScan { return s.scan(v) })
}

// currentQueue returns a new scan of the queue. If the queue is long, the scan may be up to queueScanTime old.
func (s *scans) currentQueue(v *tables.View) *queueScan {
	pause := 0
	if s.long.Load() {
		pause = watchPause
	}
	return s.queue.get(0, queueScanTime, pause, func() *queueScan { return s.scan(v) })
}

func (s *scans) scan(v *tables.View) *queueScan {
	q := scanQueue(v, queueScanMax)
	s.long.Store(q.total.Messages >= longQueue)
	return q
}

// latest keeps the result of the last scan.
type latest[T any] struct {
	scanning sync.Mutex // held during a scan

	mu     sync.Mutex
	result *T            // guarded by mu
	end    time.Time     // of the last scan; guarded by mu
	took   time.Duration // by the last scan; guarded by mu
}

// get returns the result of the last scan. It scans again after pause times the duration of the last scan, but not
// before the time least and not later than after the time most. While one caller scans, the others get the last
// result, because a scan of a long queue can take seconds on a busy host.
func (l *latest[T]) get(least, most time.Duration, pause int, scan func() *T) *T {
	result, due := l.last(least, most, pause)
	switch {
	case !due:
		return result
	case result == nil:
		l.scanning.Lock()
	case !l.scanning.TryLock():
		return result
	}
	defer l.scanning.Unlock()
	if result, due = l.last(least, most, pause); !due { // another caller has scanned since
		return result
	}
	begun := time.Now()
	result = scan()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result, l.end = result, time.Now()
	l.took = l.end.Sub(begun)
	return result
}

// last returns the last result, and whether another scan is due.
func (l *latest[T]) last(least, most time.Duration, pause int) (result *T, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.result, l.result == nil || time.Since(l.end) >= max(least, min(time.Duration(pause)*l.took, most))
}

// queueScan has the totals of the active messages. In sums, a message with pending recipients in
// several databases counts once for each database.
type queueScan struct {
	sums    map[queueLabels]*queueSum
	overdue map[string]int // messages whose delivery should have been attempted long ago, by database
	now     mail.Time
	total   api.QueueTotals
	lost    int                   // messages whose content no member has
	waiting map[mail.QueueKey]int // messages by destination, see view.FlowQueue

	quorumSince mail.Time // when the quorum returned after the last outage; zero: long ago
}

// queueLabels are the labels of the metrics that are made from a queueSum.
type queueLabels struct{ state, database string }

type queueSum struct {
	messages int
	bytes    int64
	oldest   mail.Time
}

func scanQueue(v *tables.View, messagesMax int) *queueScan {
	b, _ := v.Boundary()
	q := &queueScan{sums: map[queueLabels]*queueSum{}, overdue: map[string]int{}, waiting: map[mail.QueueKey]int{}, now: v.Tables.Applied().Time, quorumSince: b.QuorumReturned}
	q.addMessages(v, messagesMax)
	q.lost = countLostMessages(v, messagesMax)
	if q.total.Truncated {
		q.addDestinations(v)
	}
	for database, messages := range q.overdue {
		if !hasDeliveries(v, database, q.now.Add(-overdueMax)) {
			q.total.Overdue += messages
		}
	}
	return q
}

func (q *queueScan) addMessages(v *tables.View, messagesMax int) {
	for member := range v.Members() {
		for m := range v.Active(member.ID) {
			if q.total.Messages == messagesMax {
				q.total.Truncated = true
				return
			}
			state := view.StateOf(m, q.now)
			q.addToTotal(m, state)
			q.addToSums(m, state)
			q.addToDestinations(m)
		}
	}
}

// addDestinations adds the destinations of the messages that were not counted. Each has at least one
// message.
func (q *queueScan) addDestinations(v *tables.View) {
	for member := range v.Members() {
		for _, queue := range v.Destinations(member.ID) {
			if name, ok := view.FlowQueue(queue); ok {
				q.waiting[name] = max(q.waiting[name], 1)
			}
		}
	}
}

// countLostMessages counts messages whose content no member has. It looks at a limited number
// of messages.
func countLostMessages(v *tables.View, messagesMax int) (n int) {
	looked := 0
	for m := range v.Lost(mail.ID{}) {
		if m.Lost() {
			n++
		}
		if looked++; looked == messagesMax {
			break
		}
	}
	return n
}

// hasDeliveries reports whether mail was delivered to a database since a time. After an outage or the end of a
// suspension, old messages are due for long, but are being delivered.
func hasDeliveries(v *tables.View, database string, since mail.Time) bool {
	for range v.SafetyNet(database, since, 0) {
		return true
	}
	return false
}

func (q *queueScan) addToTotal(m *tables.Message, state api.State) {
	q.total.Messages++
	q.total.Bytes += m.Content.Size
	switch state {
	case api.StateDeferred:
		q.total.Deferred++
	case api.StateWaiting:
		q.total.Waiting++
	case api.StatePoison:
		q.total.Poison++
	}
	if state == api.StateReady {
		if database := q.findOverdue(m); database != "" {
			q.overdue[database]++
		}
	}
	if m.Unrouted() {
		q.total.Unrouted++
	}
	if m.Shadow == 0 {
		q.total.NoShadow++
	}
	if m.Risks.FewerCopies {
		q.total.FewerCopies++
	}
	if q.total.Oldest == 0 || m.Accepted < q.total.Oldest {
		q.total.Oldest = m.Accepted
	}
}

// findOverdue returns the database to which a delivery should have been attempted long ago, or "". Resubmissions
// may wait longer, because their rate is limited.
func (q *queueScan) findOverdue(m *tables.Message) string {
	if m.Request != 0 {
		return ""
	}
	for i := range m.Recipients {
		if r := &m.Recipients[i]; r.State == tables.Pending && r.Database != "" && q.now.Sub(max(r.Next, m.Accepted, q.quorumSince)) >= overdueMax {
			return r.Database
		}
	}
	return ""
}

func (q *queueScan) addToSums(m *tables.Message, state api.State) {
	counted := map[string]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		database := r.Database
		if database == "" {
			database = "none" // not a mailbox of this boundary
		}
		if r.State != tables.Pending || counted[database] {
			continue
		}
		counted[database] = true
		labels := queueLabels{string(state), database}
		sum := q.sums[labels]
		if sum == nil {
			sum = &queueSum{oldest: m.Accepted}
			q.sums[labels] = sum
		}
		sum.messages++
		sum.bytes += m.Content.Size
		sum.oldest = min(sum.oldest, m.Accepted)
	}
}

// countWaiting returns the number of active messages for each database.
func (q *queueScan) countWaiting() map[string]int {
	waiting := map[string]int{}
	for labels, sum := range q.sums {
		waiting[labels.database] += sum.messages
	}
	return waiting
}

func (q *queueScan) addToDestinations(m *tables.Message) {
	counted := map[mail.QueueKey]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if name, ok := view.FlowQueue(r.Destination()); ok && r.State == tables.Pending && !counted[name] {
			counted[name] = true
			q.waiting[name]++
		}
	}
}
