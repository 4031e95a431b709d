package status

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The status and the metrics show totals of the queue, such as the number of deferred messages. A scan computes
// them by reading every active message, which takes microseconds per message. Programs request the totals again
// and again, so this file limits and reuses the scans. Otherwise monitoring would slow down a long queue further.
//
// A message is active while it has pending recipients. It is overdue if its delivery to a mailbox database should have been
// attempted overdueMax ago, and that database has got no mail since. This reveals a delivery that is stuck without an error.

// Numbers of messages.
const (
	queueScanMax = 50_000 // a scan stops here, and marks its totals as truncated
	longQueue    = 10_000 // from here on, even a status for administrators may reuse a scan
)

// reusePolicy says how long the result of a scan is reused. With a factor of 200, a scan that took 0.1 s is reused for 20 s.
// The upper limit is needed because a scan may have been slow only because the host was busy.
type reusePolicy struct {
	factor      time.Duration // multiplies the time that the scan took
	least, most time.Duration // limits of the result
}

var (
	monitorReuse = reusePolicy{factor: 200, least: 10 * time.Second, most: time.Minute}
	watchReuse   = reusePolicy{factor: 10, most: 10 * time.Second} // for administrators, who may ask every second
)

// scans has the latest scan of the queue.
type scans struct {
	latest   atomic.Pointer[queueScan] // nil before the first scan
	scanning sync.Mutex                // held during a scan
}

// recentQueue returns a scan of the queue that may be as old as monitorReuse allows.
func (s *scans) recentQueue(v *tables.View) *queueScan {
	return s.get(monitorReuse, func() *queueScan { return scanQueue(v, queueScanMax) })
}

// currentQueue returns a new scan of the queue. If the queue is long, the scan may be as old as watchReuse allows.
func (s *scans) currentQueue(v *tables.View) *queueScan {
	var p reusePolicy // no reuse
	if last := s.latest.Load(); last != nil && last.total.Messages >= longQueue {
		p = watchReuse
	}
	return s.get(p, func() *queueScan { return scanQueue(v, queueScanMax) })
}

// get returns the result of the last scan, or calls scan if the result is too old. While one caller scans, other
// callers get the last result, because a scan of a long queue can take seconds on a busy host.
func (s *scans) get(p reusePolicy, scan func() *queueScan) *queueScan {
	result := s.latest.Load()
	switch {
	case result.isFresh(p):
		return result
	case result == nil: // there is nothing to return yet, so wait for the first scan
		s.scanning.Lock()
	case !s.scanning.TryLock(): // another caller is scanning
		return result
	}
	defer s.scanning.Unlock()

	if result = s.latest.Load(); result.isFresh(p) { // another caller has scanned since
		return result
	}

	begun := time.Now()
	result = scan()
	result.end = time.Now()
	result.took = result.end.Sub(begun)
	s.latest.Store(result)
	return result
}

// isFresh reports whether there is a scan, and p allows reusing it.
func (q *queueScan) isFresh(p reusePolicy) bool {
	return q != nil && time.Since(q.end) < max(p.least, min(p.factor*q.took, p.most))
}

// queueScan has the totals of the active messages. Except in total, a message with pending recipients in
// several databases or destinations counts once for each of them.
type queueScan struct {
	// These fields decide how long the scan is reused.
	end  time.Time
	took time.Duration

	// The scan reads these values from the state before it begins.
	now         mail.Time
	quorumSince mail.Time // when the quorum returned after the last outage; zero if that was long ago
	noticeHop   string    // the parameter notice-next-hop, the server that gets all bounces

	// The results.
	total       api.QueueTotals
	lost        int                       // messages whose content no member has
	sums        map[queueLabels]*queueSum // for the metrics
	byDatabase  map[string]int            // messages by database
	overdue     map[string]int            // messages whose delivery should have been attempted long ago, by database
	waiting     map[mail.QueueKey]int     // messages by destination, see view.FlowQueue
	notices     stuckNotices              // bounces that cannot be sent
	stuck, full stuckMailboxes            // mailboxes whose mail has waited for hours, because of a fault or of their quota
}

// queueLabels are the labels of the metrics that are made from a queueSum.
type queueLabels struct{ state, database string }

type queueSum struct {
	messages int
	bytes    int64
	oldest   mail.Time
}

// scanQueue adds up the active messages, but at most messagesMax.
func scanQueue(v *tables.View, messagesMax int) *queueScan {
	b, _ := v.Boundary()
	q := &queueScan{
		now:         v.Tables.Applied().Time,
		quorumSince: b.QuorumReturned,
		noticeHop:   v.Params().NoticeNextHop,
		sums:        map[queueLabels]*queueSum{},
		byDatabase:  map[string]int{},
		overdue:     map[string]int{},
		waiting:     map[mail.QueueKey]int{},
	}

	q.addMessages(v, messagesMax)
	q.lost = countLostMessages(v, messagesMax)
	if q.total.Truncated {
		q.addDestinations(v)
	}

	// After an outage or a suspension, old messages have been due for long, but are being delivered. So
	// messages count as overdue only if their database has got no mail recently.
	for database, messages := range q.overdue {
		if !hasDeliveries(v, database, q.now.Add(-overdueMax)) {
			q.total.Overdue += messages
		}
	}
	return q
}

// addMessages counts the active messages. Each one is listed under the member that must deliver it.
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
			q.addToNotices(m)
			q.addToMailboxes(m)
		}
	}
}

// addDestinations adds the destinations of the messages that a truncated scan has not reached. Each of these
// destinations has at least one message.
func (q *queueScan) addDestinations(v *tables.View) {
	for member := range v.Members() {
		for _, queue := range v.Destinations(member.ID) {
			if name, ok := view.FlowQueue(queue); ok {
				q.waiting[name] = max(q.waiting[name], 1)
			}
		}
	}
}

// countLostMessages counts the messages whose content no member has. The candidates are the messages whose content was marked as
// lost (v.Lost), but a member may have found that content since (m.Lost is false). It looks at no more than messagesMax
// candidates.
func countLostMessages(v *tables.View, messagesMax int) (n int) {
	looked := 0
	for m := range v.Lost(mail.ID{}) {
		if m.Lost() {
			n++
		}
		looked++
		if looked == messagesMax {
			break
		}
	}
	return n
}

// hasDeliveries reports whether mail was delivered to a database since a time.
func hasDeliveries(v *tables.View, database string, since mail.Time) bool {
	const noEnd = 0
	for range v.SafetyNet(database, since, noEnd) { // the Safety Net lists the recent deliveries
		return true
	}
	return false
}

// addToTotal counts a message for the totals of the whole queue.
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
	case api.StateReady:
		if database := q.findOverdue(m); database != "" {
			q.overdue[database]++
		}
	}

	if m.Unrouted() {
		q.total.Unrouted++
	}
	if m.Shadow == 0 { // no second member stands by to deliver the message
		q.total.NoShadow++
	}
	if m.Risks.FewHolders {
		q.total.FewHolders++
	}
	if q.total.Oldest == 0 || m.Accepted < q.total.Oldest {
		q.total.Oldest = m.Accepted
	}
}

// findOverdue returns the database to which a delivery should have been attempted long ago, or "". Resubmissions
// may wait longer, because their rate is limited.
func (q *queueScan) findOverdue(m *tables.Message) string {
	if m.Request != 0 { // a resubmission, which sends delivered mail again
		return ""
	}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		waitsForDatabase := r.State == tables.Pending && r.Database != ""
		dueSince := max(r.Next, m.Accepted, q.quorumSince) // nothing can be delivered without a quorum
		if waitsForDatabase && q.now.Sub(dueSince) >= overdueMax {
			return r.Database
		}
	}
	return ""
}

// addToSums counts a message once for each database in which it has pending recipients.
func (q *queueScan) addToSums(m *tables.Message, state api.State) {
	counted := map[string]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		database := cmp.Or(r.Database, "none") // none: not a mailbox of this boundary
		if r.State != tables.Pending || counted[database] {
			continue
		}
		counted[database] = true
		q.byDatabase[database]++

		labels := queueLabels{state: string(state), database: database}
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

// addToDestinations counts a message once for each destination at which it has pending recipients.
func (q *queueScan) addToDestinations(m *tables.Message) {
	counted := map[mail.QueueKey]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if r.State != tables.Pending {
			continue
		}
		if name, ok := view.FlowQueue(r.Destination()); ok && !counted[name] {
			counted[name] = true
			q.waiting[name]++
		}
	}
}
