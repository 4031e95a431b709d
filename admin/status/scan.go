package status

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// The status and metrics include queue totals, such as the number of deferred
// messages. Computing them requires a scan of every active message (one with
// pending recipients), at about 15 microseconds of CPU time each. Monitoring
// tools poll constantly, so scans are capped and cached to avoid adding load
// when the queue is already long.
//
// The scan also detects deliveries that are stuck without an error. A message
// is overdue if its delivery to a mailbox database has been due for at least
// maxOverdue, and the database hasn't received any mail for that long either.

// Queue size thresholds, in messages.
const (
	maxQueueScan       = 50_000 // a scan stops here and marks its totals as truncated
	longQueueThreshold = 10_000 // at this size or above, currentQueue caches its scans too
)

// cachePolicy determines how long a scan is cached, in proportion to how long
// it took. With a factor of 200, a 0.1s scan is cached for 20s. The TTL is
// capped because a scan may have been slow only because the host was busy.
type cachePolicy struct {
	factor         time.Duration // unitless multiplier for the scan's duration
	minTTL, maxTTL time.Duration // bounds on the resulting TTL
}

var (
	monitorCachePolicy = cachePolicy{factor: 200, minTTL: 10 * time.Second, maxTTL: time.Minute}
	watchCachePolicy   = cachePolicy{factor: 10, maxTTL: 10 * time.Second} // for administrators, who may poll every second
)

// scanCache caches the most recent queue scan. It is safe for concurrent use.
type scanCache struct {
	latest   atomic.Pointer[queueScan] // nil until the first scan finishes
	scanning sync.Mutex                // held while scanning
}

// recentQueue returns a queue scan that may be up to a minute old, for metrics
// and other frequent polling. See monitorCachePolicy.
func (s *scanCache) recentQueue(v *tables.View) *queueScan {
	p := monitorCachePolicy
	if last := s.latest.Load(); last.predatesChange(v) {
		p = cachePolicy{}
		if last.total.Messages >= longQueueThreshold { // a bulk change has many steps, so don't rescan for each
			p = watchCachePolicy
		}
	}
	return s.get(p, func() *queueScan { return scanQueue(v, maxQueueScan) })
}

// currentQueue returns a new queue scan, for an administrator who is watching
// the queue. If the previous scan found a long queue and nothing was changed
// since, though, scans are cached according to watchCachePolicy.
func (s *scanCache) currentQueue(v *tables.View) *queueScan {
	var p cachePolicy // the zero value disables caching
	if last := s.latest.Load(); last != nil && last.total.Messages >= longQueueThreshold && !last.predatesChange(v) {
		p = watchCachePolicy
	}
	return s.get(p, func() *queueScan { return scanQueue(v, maxQueueScan) })
}

// predatesChange reports whether an administrator has changed something since q,
// which may be nil.
func (q *queueScan) predatesChange(v *tables.View) bool {
	if q == nil {
		return false
	}
	for e := range v.BoundaryEvents(q.index) {
		if e.Nonce != 0 {
			return true
		}
	}
	return false
}

// get returns the cached scan if it's fresh enough for p, and otherwise calls
// scan and caches the result. If another caller is already scanning, get
// returns the stale result rather than blocking, because a long queue can take
// seconds to scan on a busy host. That result can be of any age, so get waits
// instead if p disables caching.
func (s *scanCache) get(p cachePolicy, scan func() *queueScan) *queueScan {
	result := s.latest.Load()
	switch {
	case result.isFresh(p):
		return result
	case result == nil, p == cachePolicy{}: // there's no result we can use, so we have to wait
		s.scanning.Lock()
	case !s.scanning.TryLock(): // another caller is scanning
		return result
	}
	defer s.scanning.Unlock()

	if result = s.latest.Load(); result.isFresh(p) { // another caller just finished a scan
		return result
	}

	start := time.Now()
	result = scan()
	result.end = time.Now()
	result.took = result.end.Sub(start)
	s.latest.Store(result)
	return result
}

// isFresh reports whether q is recent enough to reuse under p. A nil q is never fresh.
func (q *queueScan) isFresh(p cachePolicy) bool {
	return q != nil && time.Since(q.end) < max(p.minTTL, min(p.factor*q.took, p.maxTTL))
}

// queueScan holds the results of scanning the active messages. In the
// breakdowns by database and destination, a message is counted once for each
// one that it has pending recipients for. In total, it's counted only once.
type queueScan struct {
	// When the scan finished and how long it took. See isFresh.
	end  time.Time
	took time.Duration

	// The first four fields are inputs, read from the replicated state before
	// the scan. index and now are those of the last applied log entry.
	index       uint64
	now         mail.Time
	quorumSince mail.Time      // when the last quorum outage ended, or zero once the state no longer records it
	dsnHop      directory.Addr // the notification-next-hop parameter: the relay for all DSNs

	// The remaining fields are the results.
	total      api.QueueTotals
	lost       int                       // messages whose content isn't on any member
	metricSums map[queueLabels]*queueSum // for metrics
	// byDatabase counts messages by database, or under "none" for recipients
	// outside our databases.
	byDatabase map[string]int
	// overdue counts the messages that have been due for at least maxOverdue,
	// each under one database. scanQueue decides which count toward
	// total.Overdue.
	overdue map[string]int
	// byDestination counts messages for the mail flow diagram, with all
	// MX-routed domains combined.
	byDestination              map[mail.QueueKey]int
	stuckDSNs                  stuckDSNs                    // DSNs that can't be sent; see dsn.go
	stuckOnError, stuckOnQuota stuckMailboxes               // mailboxes with mail deferred for hours, due to an error or their quota
	held                       map[directory.Addr]*heldMail // see smarthost.go
	relayDueSince              map[directory.Addr]mail.Time // by key; see limits.go
	applications               map[string]applicationQueue  // by name, declared or not
	stuckEvents                map[string]stuckDSNs         // by webhook
	longSuspended              int                          // messages that an administrator suspended more than maxSuspension ago
}

// queueLabels holds the metric labels for a queueSum.
type queueLabels struct{ state, database string }

type queueSum struct {
	messages int
	bytes    int64
	oldest   mail.Time
}

// scanQueue computes totals for up to maxMessages active messages.
func scanQueue(v *tables.View, maxMessages int) *queueScan {
	b, _ := v.Boundary()
	q := &queueScan{
		index:         v.Tables.Applied().Index,
		now:           v.Tables.Applied().Time,
		quorumSince:   b.QuorumReturned,
		dsnHop:        v.Params().NotificationNextHop,
		metricSums:    map[queueLabels]*queueSum{},
		byDatabase:    map[string]int{},
		overdue:       map[string]int{},
		byDestination: map[mail.QueueKey]int{},
		held:          map[directory.Addr]*heldMail{},
		relayDueSince: map[directory.Addr]mail.Time{},
		applications:  map[string]applicationQueue{},
		stuckEvents:   map[string]stuckDSNs{},
	}

	q.addMessages(v, maxMessages)
	q.lost = countLostMessages(v, maxMessages)
	if q.total.Truncated {
		q.addUnscannedDestinations(v)
	}

	// After an outage or suspension, the backlog is long past due even though
	// it's draining normally. Only count messages as overdue if their database
	// hasn't received any mail recently.
	for database, messages := range q.overdue {
		if !v.HasDeliveries(database, q.now.Add(-maxOverdue)) {
			q.total.Overdue += messages
		}
	}
	return q
}

// addMessages counts up to maxMessages active messages. If there are more, it takes
// the newest and the oldest, so that a flood can't hide the mail that came after it.
func (q *queueScan) addMessages(v *tables.View, maxMessages int) {
	var newest mail.ID
	if v.CountActive(int64(maxMessages)+1) > int64(maxMessages) {
		q.total.Truncated, newest = true, v.StartOfNewest(maxMessages/2)
	}

	q.addRange(v, newest, maxMessages)
	if q.total.Truncated {
		q.addRange(v, mail.ID{}, maxMessages)
	}
}

// addRange counts the active messages from an ID on, until the total is limit.
func (q *queueScan) addRange(v *tables.View, from mail.ID, limit int) {
	for m := range v.ScanActive(from, v.DecodeBrief) {
		if q.total.Messages == limit {
			return
		}

		state := view.StateOf(m, q.now)
		q.addToTotal(v.Settings(), m, state)
		q.addToMetricSums(m, state)
		q.addToDestinations(m)
		q.addToStuckDSNs(m)
		q.addToMailboxes(m)
		q.addToHeld(v.Settings(), m)
		q.addToRelayBacklog(v, m)
		q.addToApplications(v.Settings(), m)
	}
}

// addUnscannedDestinations fills in the destinations that a truncated scan
// didn't reach, so that they still appear in the mail flow diagram. Each gets a
// count of 1, as a lower bound.
func (q *queueScan) addUnscannedDestinations(v *tables.View) {
	for member := range v.Members() {
		for _, queue := range v.QueuedDestinations(member.ID) {
			if name, ok := view.FlowQueue(queue); ok {
				q.byDestination[name] = max(q.byDestination[name], 1)
			}
		}
	}
}

// countLostMessages returns the number of messages whose content isn't on any
// member, examining at most maxMessages. v.Lost yields the messages that were
// marked as lost, but a member may have found the content since, so each one is
// rechecked.
func countLostMessages(v *tables.View, maxMessages int) (n int) {
	examined := 0
	for m := range v.Lost(mail.ID{}) {
		if m.Lost() {
			n++
		}
		examined++
		if examined == maxMessages {
			break
		}
	}
	return n
}

// recentlyDeliveredTo returns the set of databases that have received mail
// within maxUnusable.
func recentlyDeliveredTo(v *tables.View) map[string]bool {
	since := v.Tables.Applied().Time.Add(-maxUnusable)
	databases := map[string]bool{}
	for d := range v.Databases() {
		databases[d.Name] = v.HasDeliveries(d.Name, since)
	}
	return databases
}

func (q *queueScan) addToTotal(settings *tables.Settings, m *tables.Message, state api.State) {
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
		if database := q.overdueDatabase(m); database != "" && !settings.HoldsApplication(m.Trace.Application) {
			q.overdue[database]++
		}
	}

	if m.IsSuspended(tables.ByOperator) && q.now.Sub(m.Suspension.At) >= maxSuspension {
		q.longSuspended++
	}
	if m.Unrouted() {
		q.total.Unrouted++
	}
	if m.Shadow == 0 { // no shadow server could take over delivery
		q.total.NoShadow++
	}
	if m.Risks.UnderReplicated {
		q.total.UnderReplicated++
	}
	if !m.IsEvent() { // a failure event never expires
		q.total.Oldest = earliest(q.total.Oldest, m.Accepted)
	}
}

// overdueDatabase returns a database for which m has been due for at least
// maxOverdue, or "" if there is none. Resubmitted messages are exempt because
// they're rate limited.
func (q *queueScan) overdueDatabase(m *tables.Message) string {
	if m.Request != 0 { // resubmitted
		return ""
	}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		isQueuedForDatabase := r.State == tables.Pending && r.Database != "" && !r.Unrouted
		dueSince := max(r.NextAttempt, m.Accepted, q.quorumSince) // r.NextAttempt is the scheduled retry; delivery also requires a quorum
		if isQueuedForDatabase && q.now.Sub(dueSince) >= maxOverdue {
			return r.Database
		}
	}
	return ""
}

// addToMetricSums counts m once for each database that it has pending recipients in.
func (q *queueScan) addToMetricSums(m *tables.Message, state api.State) {
	counted := map[string]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		database := cmp.Or(r.Database, "none")
		if r.State != tables.Pending || counted[database] {
			continue
		}
		counted[database] = true
		q.byDatabase[database]++

		labels := queueLabels{state: string(state), database: database}
		sum := q.metricSums[labels]
		if sum == nil {
			sum = &queueSum{oldest: m.Accepted}
			q.metricSums[labels] = sum
		}
		sum.messages++
		sum.bytes += m.Content.Size
		sum.oldest = min(sum.oldest, m.Accepted)
	}
}

// addToDestinations counts m once for each destination that it has pending
// recipients for.
func (q *queueScan) addToDestinations(m *tables.Message) {
	counted := map[mail.QueueKey]bool{}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if r.State != tables.Pending {
			continue
		}
		if name, ok := view.FlowQueue(r.Destination()); ok && !counted[name] {
			counted[name] = true
			q.byDestination[name]++
		}
	}
}
