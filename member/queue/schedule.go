package queue

import (
	"slices"
	"strings"
	"time"

	"mailraft/deliver"
	"mailraft/fsm"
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
type Schedule struct {
	self   mail.MemberID
	state  *fsm.FSM
	last   mail.QueueKey   // destination at which the last call of Due reached its limit
	starts tables.Starts   // where the search of each destination can begin; only saves time
	early  int64           // result of fsm.Early when starts was last emptied
	moved  func([]mail.ID) // see NewSchedule

	// since is the state time of the first call of Due. Messages that are older may have been
	// delivered by an earlier process of this member, which could not report it.
	since mail.Time
}

// startsMax limits the number of remembered destinations.
const startsMax = 256

// movedMax limits the messages that one call of Due passes to moved.
const movedMax = 250

// NewSchedule returns the schedule of a member. Due calls moved with due messages that have
// another destination in the directory now. It must return at once, and have them rerouted.
func NewSchedule(self mail.MemberID, state *fsm.FSM, moved func([]mail.ID)) *Schedule {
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
//
// room says how many more jobs a destination can take, and taken whether the deliverer has a job already. next is
// when the next message becomes due, or zero if none was seen.
func (s *Schedule) Due(
	now mail.Time, room func(deliver.Destination) int, taken func(mail.ID, deliver.Destination) bool, limit int,
) (jobs []deliver.Job, next mail.Time, err error) {
	early := s.state.Early() // changes when a message may be due before the remembered starts
	if s.starts == nil || early != s.early || len(s.starts) > startsMax {
		s.starts, s.early = tables.Starts{}, early
	}
	_, stateTime := s.state.Applied() // read before the view, so that keys that the view lacks are not earlier than stateTime
	v := s.state.View()
	defer v.Close()
	if s.since == 0 {
		s.since = stateTime
	}
	q := dueQuery{
		v:         v,
		starts:    s.starts,
		since:     s.since,
		stateTime: stateTime,
		self:      s.self,
		now:       now,
		taken:     taken,
		params:    v.Params(),
	}
	settings := v.Settings()
	keys := []mail.QueueKey{mail.NoticeQueue} // reports to senders are sent even if all delivery is suspended
	if !slices.Contains(settings.Stopped, mail.EveryQueue) {
		keys = rotateDestinations(s.starts.Destinations(v.Tables, s.self), s.last)
	}
	s.last = ""
	for _, key := range keys {
		to, ok := ResolveDestination(v, key)
		if !ok || settings.IsSuspended(key) {
			continue
		}
		q.collectJobs(to, min(room(to), limit-len(q.jobs)))
		if len(q.jobs) >= limit {
			s.last = key
			break
		}
	}
	if len(q.moved) > 0 {
		s.moved(q.moved)
	}
	return q.jobs, q.next, nil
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
	return to, true
}

// dueQuery collects the jobs for one call of Due.
type dueQuery struct {
	v         *tables.View
	starts    tables.Starts
	since     mail.Time // see Schedule
	stateTime mail.Time
	self      mail.MemberID
	now       mail.Time
	taken     func(mail.ID, deliver.Destination) bool // reports whether the deliverer has this job already
	params    params.Params
	retry     []time.Duration // nil before the first job, because most queries find none
	jobs      []deliver.Job
	next      mail.Time // when the next message becomes due; zero if none was seen
	moved     []mail.ID // messages that must be rerouted first
}

// collectJobs adds up to n jobs for a destination.
func (q *dueQuery) collectJobs(to deliver.Destination, n int) {
	for w := range q.starts.Due(q.v.Tables, q.self, to.Key, q.stateTime) {
		if w.Next > q.now {
			if q.next == 0 || w.Next < q.next {
				q.next = w.Next
			}
			return
		}
		if n <= 0 || len(q.moved) >= movedMax {
			return
		}
		if q.taken(w.ID, to) {
			continue
		}
		if m, ok := q.v.Message(w.ID); ok {
			j := q.newJob(m, to)
			if q.needsReroute(m, &j) {
				q.moved = append(q.moved, m.ID)
				continue
			}
			if to.Key == mail.NoticeQueue {
				j.Notices = pendingNotices(m)
			}
			q.jobs = append(q.jobs, j)
			n--
		}
	}
}

// needsReroute reports whether the directory has another destination for a recipient of a job.
func (q *dueQuery) needsReroute(m *tables.Message, j *deliver.Job) bool {
	return slices.ContainsFunc(j.Recipients, func(r deliver.Recipient) bool {
		return queue.NeedsReroute(q.v.Tables, m, r.Index)
	})
}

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
		Expires:     m.Accepted.Add(q.params.MessageExpirationTimeout),
		Retry:       q.retry,
		Destination: to,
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
