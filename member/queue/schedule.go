package queue

import (
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/params"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Schedule selects the messages that this member must deliver now. It implements deliver.Queue: it reads the
// replicated state, and turns its rows into the jobs that package deliver understands.
//
// A destination is a queue with the server that its mail goes to now: the active copy of a mailbox database, or a
// next hop. Mail that is delivered again after a failover (resubmitted) has queues of its own, and so have notices to
// senders. A job is one message for one destination.
//
// The cost of a query must not depend on the mail that cannot be delivered now. So the Schedule remembers how far it
// has read each queue (backlog.go), and looks only at the destinations that are awake.
type Schedule struct {
	self  mail.MemberID
	state State
	last  mail.QueueKey   // destination at which the last call of Due reached its limit
	moved func([]mail.ID) // see NewSchedule

	backlogs map[mail.QueueKey]*backlog // of all destinations with mail; nil before the first query
	awake    map[mail.QueueKey]bool     // destinations that may have due mail, and are not deliver.Resting
	wakeAt   mail.Time                  // until this time, no mail falls due at the other destinations

	// since is the state time of the first call of Due. Messages that are older may have been
	// delivered by an earlier process of this member, which could not report it.
	since mail.Time
}

// State is the part of fsm.FSM that a Schedule reads.
type State interface {
	View() *tables.View
	Changed() <-chan struct{}
	TakeScheduled(primary mail.MemberID) map[mail.QueueKey]mail.Time
}

// movedMax limits the messages that one call of Due passes to moved.
const movedMax = 250

// NewSchedule returns the schedule of a member. Due calls moved with due messages that have
// another destination in the directory now. It must return at once, and have them rerouted.
func NewSchedule(self mail.MemberID, state State, moved func([]mail.ID)) *Schedule {
	return &Schedule{self: self, state: state, moved: moved}
}

// Changed implements deliver.Queue.
func (s *Schedule) Changed() <-chan struct{} { return s.state.Changed() }

// Due implements deliver.Queue.
//
// The messages are indexed by destination, so a destination with ten thousand
// deferred messages does not slow down the others. If the limit is reached, the next
// call continues with the next destination. Otherwise the destinations that come
// first in the alphabet would use all connections. Resubmitted messages come last.
func (s *Schedule) Due(now mail.Time, limits deliver.Limits) (jobs []deliver.Job, next mail.Time, err error) {
	scheduled := s.state.TakeScheduled(s.self)
	v := s.state.View()
	defer v.Close()
	if s.since == 0 {
		s.since = v.Applied().Time
	}

	s.addScheduled(v, scheduled)
	if limits.Recheck || now >= s.wakeAt {
		s.wakeDestinations(now)
	}

	q := dueQuery{Limits: limits, v: v, since: s.since, self: s.self, now: now, params: v.Params()}
	settings := v.Settings()
	keys := []mail.QueueKey{mail.NoticeQueue} // reports to senders are sent even if all delivery is suspended
	if !slices.Contains(settings.Stopped, mail.EveryQueue) {
		keys = rotateDestinations(slices.Sorted(maps.Keys(s.awake)), s.last)
	}

	s.last = ""
	for _, key := range keys {
		to, ok := ResolveDestination(v, key)
		if ok && s.awake[key] && !settings.IsSuspended(key) {
			s.visit(&q, to)
		}
		if len(q.jobs) >= limits.Jobs {
			s.last = key
			break
		}
	}

	if len(q.moved) > 0 {
		s.moved(q.moved)
	}
	if q.linedUp >= linedUpMax {
		return q.jobs, now.Add(time.Millisecond), nil
	}
	return q.jobs, s.wakeAt, nil
}

// addScheduled wakes the destinations that have new attempts. If scheduled is nil, it begins again with all destinations.
func (s *Schedule) addScheduled(v *tables.View, scheduled map[mail.QueueKey]mail.Time) {
	if scheduled == nil || s.backlogs == nil {
		s.backlogs, s.awake = map[mail.QueueKey]*backlog{}, map[mail.QueueKey]bool{}
		scheduled = map[mail.QueueKey]mail.Time{}
		for _, key := range v.Destinations(s.self) {
			scheduled[key] = 0 // from the beginning of time
		}
	}
	for key, at := range scheduled {
		if s.backlogs[key] == nil {
			s.backlogs[key] = &backlog{unread: never}
		}
		s.backlogs[key].unread = min(s.backlogs[key].unread, at)
		s.awake[key] = true
	}
}

// wakeDestinations wakes all destinations that may have due mail.
func (s *Schedule) wakeDestinations(now mail.Time) {
	s.wakeAt = never
	for key, b := range s.backlogs {
		if b.mayBeDue(now) {
			s.awake[key] = true
		}
		if b.unread > now {
			s.wakeAt = min(s.wakeAt, b.unread)
		}
	}
}

// visit collects the jobs for a destination, and lets the destination sleep if it needs no attention for now.
//
// A database gets no mail during a switchover. The last run of the replication would miss it, so the new copy
// would get it twice: from the Safety Net, and from the old copy.
func (s *Schedule) visit(q *dueQuery, to deliver.Destination) {
	if d, _ := q.v.SharedDatabase(to.Database); d.Switchover > q.now {
		s.wakeAt = min(s.wakeAt, d.Switchover)
		return
	}

	b := s.backlogs[to.Key]
	isResting := false
	if b.mayBeDue(q.now) {
		room := q.Room(to)
		isResting = room == deliver.Resting
		q.collectJobs(b, to, min(len(q.jobs)+room, q.Jobs))
	}

	if b.unread > q.now {
		s.wakeAt = min(s.wakeAt, b.unread)
	}
	if isResting || !b.mayBeDue(q.now) {
		delete(s.awake, to.Key)
	}
	if b.unread == never && len(b.lines) == 0 {
		delete(s.backlogs, to.Key)
	}
}

// rotateDestinations returns the sorted keys, beginning after last. Keys of
// resubmitted messages stay at the end.
func rotateDestinations(keys []mail.QueueKey, last mail.QueueKey) []mail.QueueKey {
	end := len(keys) // of the keys that take turns
	if i := slices.IndexFunc(keys, func(k mail.QueueKey) bool { return k.Kind() == mail.QueueResubmit }); i >= 0 {
		end = i
	}
	n, found := slices.BinarySearch(keys[:end], last)
	if found {
		n++
	}
	return slices.Concat(keys[n:end], keys[:n], keys[end:])
}

// Current implements deliver.Queue.
// It reports whether the mail of a queue still goes to the same server, which is not so after a failover.
func (s *Schedule) Current(to deliver.Destination) bool {
	v := s.state.View()
	defer v.Close()
	now, ok := ResolveDestination(v, to.Key)
	return ok && now == to
}

// ResolveDestination returns where mail with the given queue key is delivered now. It
// returns false if there is no such place, for example because the database has no
// active copy; then the mail stays queued until an administrator changes that.
// Resubmitted messages go where new mail for their database goes.
func ResolveDestination(v *tables.View, key mail.QueueKey) (deliver.Destination, bool) {
	to := deliver.Destination{Key: key, Addr: key.NextHop(), Yields: key.Kind() == mail.QueueResubmit}
	if key.Database() == "" {
		return to, true
	}
	d, ok := v.SharedDatabase(key.Database())
	if !ok || d.ActiveCopy() == nil {
		return to, false
	}
	to.Database = d.Name
	to.Copy = d.Active
	to.Activation = d.Activation
	to.Addr = d.ActiveCopy().Addr
	to.IMAP = d.ActiveCopy().IMAP
	if d.Previous != "" {
		to.ReplacedAt = d.Since
	}
	return to, true
}

// dueQuery collects the jobs for one call of Due.
type dueQuery struct {
	deliver.Limits
	v       *tables.View
	since   mail.Time // see Schedule
	self    mail.MemberID
	now     mail.Time
	params  params.Params
	retry   []time.Duration // nil before the first job, because most queries find none
	read    *tables.Message // the last message that was read, because one message may have many destinations
	jobs    []deliver.Job
	moved   []mail.ID // messages that must be rerouted first
	linedUp int       // messages that were put into the line of a mailbox
}

// addJob adds the job for a due message, without the recipients whose mailboxes have enough deliveries. If no recipient
// is left, it returns the mailbox for which the message must wait. Otherwise it returns noMailbox.
func (q *dueQuery) addJob(b *backlog, id mail.ID, to deliver.Destination) (waitsFor string) {
	if q.read == nil || q.read.ID != id {
		m, ok := q.v.Message(id)
		if !ok {
			return noMailbox
		}
		q.read = m
	}

	j := q.newJob(q.read, to)
	hasMoved := func(r deliver.Recipient) bool { return queue.NeedsReroute(q.v.Tables, q.read, r.Index) }
	if slices.ContainsFunc(j.Recipients, hasMoved) {
		q.moved = append(q.moved, id)
		return noMailbox
	}

	if to.Key == mail.NoticeQueue {
		j.Notices = pendingNotices(q.read)
	}

	if to.Database != "" && len(j.Recipients) > 0 {
		isFull := func(r deliver.Recipient) bool { return q.isFull(r.Address) }
		if !slices.ContainsFunc(j.Recipients, func(r deliver.Recipient) bool { return !isFull(r) }) {
			return q.chooseLine(b, j)
		}
		j.Recipients = slices.DeleteFunc(j.Recipients, isFull)
		q.orderTransactions(&j)
		for _, r := range j.Recipients[:min(len(j.Recipients), j.TransactionSize())] {
			q.Mailboxes[r.Address]++
		}
	}

	q.jobs = append(q.jobs, j)
	return noMailbox
}

// orderTransactions gives a job the limit of its mailbox server. Recipients with the fewest attempts come first,
// because a mailbox that hangs would otherwise hold up the rest of a list at each of its retries.
func (q *dueQuery) orderTransactions(j *deliver.Job) {
	if len(j.Recipients) == 1 {
		return // the usual case needs no lookup
	}
	hop, _ := q.v.NextHop(j.Destination.Addr)
	j.RecipientsMax = hop.RecipientsMax
	if len(j.Recipients) > j.TransactionSize() {
		slices.SortStableFunc(j.Recipients, func(a, b deliver.Recipient) int { return a.Attempts - b.Attempts })
	}
}

// chooseLine returns the line for a job whose mailboxes are all full. A slow mailbox must not delay the other recipients.
// So it is the shortest of their lines, and noMailbox if the retry of another recipient may be due before.
func (q *dueQuery) chooseLine(b *backlog, j deliver.Job) string {
	for i := range q.read.Recipients {
		r := &q.read.Recipients[i]
		if r.State == tables.Pending && r.Next > q.now && r.Destination() == j.Destination.Key {
			return noMailbox
		}
	}
	q.linedUp++
	byLength := func(x, y deliver.Recipient) int { return len(b.lines[x.Address]) - len(b.lines[y.Address]) }
	return slices.MinFunc(j.Recipients, byLength).Address
}

func (q *dueQuery) isFull(mailbox string) bool { return q.Mailboxes[mailbox] >= deliver.MailboxWidth }

// newJob returns the job that delivers a message to those of its recipients that are
// due at the destination.
func (q *dueQuery) newJob(m *tables.Message, to deliver.Destination) deliver.Job {
	if q.retry == nil {
		q.retry = q.params.Schedule()
	}

	j := deliver.Job{
		ID:          m.ID,
		Content:     m.Content,
		ReversePath: m.Envelope.ReversePath,
		EightBit:    m.Envelope.EightBit,
		UTF8:        m.Envelope.UTF8,
		EnvelopeID:  m.Envelope.EnvelopeID,
		Return:      m.Envelope.Return,
		Trace:       m.Trace,
		Fields:      m.Fields,
		Overlay:     m.Overlay,
		Accepted:    m.Accepted,
		Expires:     q.v.Settings().BounceTime(m, to.Key),
		Retry:       q.retry,
		Destination: to,
		RowSize:     len(m.Recipients),
		Bounce:      m.Bounce(),
		Faults:      m.Faults,
		All:         m.Envelope.Recipients,
	}

	if m.Request != 0 { // the message is delivered again for a resubmit request
		request, _ := q.v.Request(m.Request)
		j.Quiet = true // the sender gets no notices about it
		j.Header = m.Marks()
		j.Request = m.Request
		j.Requested = request.Created
		j.Again = request.Again // store it even if the mailbox has it
	}
	isNotice := !m.Origin.IsZero() && m.Request == 0
	j.ToNoticeHop = isNotice && to.Key == mail.QueueRelay.Key(q.params.NoticeNextHop)
	if id := tables.OriginOf(m); id != m.ID {
		j.Origin = id
	}

	// For each recipient, after has the recipients that were redirected to it. Their deliveries must end first.
	after := map[int][]int{}
	for i := range m.Recipients {
		// RedirectedTo counts positions from 1. Zero ends the chain.
		for n := m.Recipients[i].RedirectedTo; n > 0; n = m.Recipients[n-1].RedirectedTo {
			after[n-1] = append(after[n-1], i)
		}
	}

	for i := range m.Recipients {
		r := &m.Recipients[i]
		isDue := r.State == tables.Pending && r.Next <= q.now
		if !isDue || r.Destination() != to.Key {
			continue
		}
		dr := recipientOf(m, i)
		dr.Attempts = r.Attempts
		dr.After = after[i]
		// Three degrees of "it may be there already": an earlier delivery cannot be ruled out (Repeated), the whole
		// message was sent without a clear result (InDoubt), or a server has accepted it (DeliveredBefore).
		dr.Repeated = m.Accepted <= q.since || m.MayHaveArrived(r)
		dr.InDoubt = r.InDoubt
		dr.DeliveredBefore = r.DeliveredBefore
		dr.Detail = r.Detail
		dr.Doubt = r.Doubt                              // why the last refusal was not believed; unrelated to InDoubt
		if to.Key == mail.FailQueue && r.Reply != nil { // this queue only bounces, with this reply
			dr.Refused, dr.Returned = *r.Reply, r.BouncedByOperator
		}
		j.Recipients = append(j.Recipients, dr)
	}
	return j
}

// recipientOf returns what both deliveries and notices need to know about the recipient at a position.
func recipientOf(m *tables.Message, i int) deliver.Recipient {
	r := &m.Recipients[i]
	return deliver.Recipient{Index: i, Address: r.Address, Original: r.Original, Asked: m.Asked(r)}
}

// NextHop returns the settings for an address. Domains that are delivered by MX
// records and have no settings of their own use those for all such domains.
func (q *Queue) NextHop(addr string) directory.NextHop {
	v := q.State.View()
	defer v.Close()
	h, ok := v.NextHop(addr)
	if !ok && strings.HasPrefix(addr, directory.MX+":") {
		h, ok = v.NextHop(directory.MX + ":")
	}
	if !ok {
		h = directory.NextHop{Address: addr}
	}
	return h
}
