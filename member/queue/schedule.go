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

// Schedule implements deliver.Queue. It selects the messages that this member must
// deliver now.
type Schedule struct {
	self   mail.MemberID
	state  *fsm.FSM
	last   mail.QueueKey // destination at which the last call of Due reached its limit
	starts tables.Starts
	early  int64 // result of fsm.Early when starts was last emptied
	moved  func([]mail.ID)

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
func (d *Schedule) Changed() <-chan struct{} { return d.state.Changed() }

// Due implements deliver.Queue.
//
// The messages are indexed by destination, so a destination with ten thousand
// deferred messages does not slow down the others. If the limit is reached, the next
// call continues with the next destination. Otherwise the destinations that come
// first in the alphabet would use all connections. Resubmitted messages come last.
func (d *Schedule) Due(now mail.Time, room func(deliver.Destination) int, taken func(mail.ID, deliver.Destination) bool, limit int) ([]deliver.Job, mail.Time, error) {
	if early := d.state.Early(); d.starts == nil || early != d.early || len(d.starts) > startsMax {
		d.starts, d.early = tables.Starts{}, early
	}
	v := d.state.View()
	defer v.Close()
	stateTime := v.Tables.Applied().Time
	if d.since == 0 {
		d.since = stateTime
	}
	q := dueQuery{v: v, starts: d.starts, since: d.since, stateTime: stateTime, self: d.self, now: now, taken: taken, params: v.Params()}
	q.retry = q.params.Schedule()
	settings := v.Settings()
	keys := []mail.QueueKey{mail.NoticeQueue} // reports to senders are sent even if all delivery is suspended
	if !slices.Contains(settings.Stopped, mail.EveryQueue) {
		keys = rotateDestinations(d.starts.Destinations(v.Tables, d.self), d.last)
	}
	d.last = ""
	for _, key := range keys {
		to, ok := ResolveDestination(v, key)
		if !ok || settings.IsSuspended(key) {
			continue
		}
		if q.collectJobs(to, min(room(to), limit-len(q.jobs))); len(q.jobs) >= limit {
			d.last = key
			break
		}
	}
	if len(q.moved) > 0 {
		d.moved(q.moved)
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
func (d *Schedule) Current(to deliver.Destination) bool {
	v := d.state.View()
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
	d, ok := v.Database(key.Database())
	if !ok || d.ActiveCopy() == nil {
		return to, false
	}
	to.Database, to.Copy, to.Activation = d.Name, d.Active, d.Activation
	to.Addr, to.IMAP = d.ActiveCopy().Addr, d.ActiveCopy().IMAP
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
	taken     func(mail.ID, deliver.Destination) bool
	params    params.Params
	retry     []time.Duration
	jobs      []deliver.Job
	next      mail.Time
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
	return slices.ContainsFunc(j.Recipients, func(r deliver.Recipient) bool { return queue.NeedsReroute(q.v.Tables, m, r.Index) })
}

// newJob returns the job that delivers a message to those of its recipients that are
// due at the destination.
func (q *dueQuery) newJob(m *tables.Message, to deliver.Destination) deliver.Job {
	j := deliver.Job{ID: m.ID, Content: m.Content, ReversePath: m.Envelope.ReversePath, EightBit: m.Envelope.EightBit, UTF8: m.Envelope.UTF8,
		EnvelopeID: m.Envelope.EnvelopeID, Return: m.Envelope.Return, Trace: m.Trace, Fields: m.Fields, Overlay: m.Overlay,
		Accepted: m.Accepted, Expires: m.Accepted.Add(q.params.MessageExpirationTimeout),
		Retry: q.retry, Destination: to, Bounce: m.Bounce(), Faults: m.Faults, All: m.Envelope.Recipients}
	if m.Request != 0 {
		request, _ := q.v.Request(m.Request)
		j.Quiet, j.Header = true, m.Marks()
		j.Request, j.Requested, j.Again = m.Request, request.Created, request.Again
	}
	if id := tables.OriginOf(m); id != m.ID {
		j.Origin = id
	}
	after := map[int][]int{} // for each recipient, those that were redirected to it: their deliveries must end first
	for i := range m.Recipients {
		for n := m.Recipients[i].RedirectedTo; n > 0; n = m.Recipients[n-1].RedirectedTo {
			after[n-1] = append(after[n-1], i)
		}
	}
	for i := range m.Recipients {
		r := &m.Recipients[i]
		if r.State != tables.Pending || r.Next > q.now || r.Destination() != to.Key {
			continue
		}
		dr := deliver.Recipient{Index: i, Address: r.Address, Original: r.Original, InGroup: len(r.Via) > 0, Attempts: r.Attempts, Asked: m.Asked(r), After: after[i],
			Repeated: m.Accepted <= q.since || m.MayHaveArrived(r), InDoubt: r.InDoubt, DeliveredBefore: r.DeliveredBefore}
		if r.Database != "" && len(r.Via) == 0 {
			dr.Detail = directory.Detail(q.v, r.Original, r.Address)
		}
		dr.Doubt = r.Doubt
		if to.Key == mail.FailQueue && r.Reply != nil {
			dr.Refused, dr.Returned = *r.Reply, r.BouncedByOperator
		}
		j.Recipients = append(j.Recipients, dr)
	}
	return j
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
