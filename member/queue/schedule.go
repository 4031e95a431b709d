package queue

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"mailraft/deliver"
	"mailraft/fsm/params"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Schedule selects the messages that this member should deliver now. It
// implements deliver.Queue by turning rows of the replicated state into jobs,
// each of which is one message for one destination.
//
// A destination's server is either a mailbox database's active copy or a next
// hop. DSNs have their own queue, and so does resubmitted mail.
//
// The cost of a query (a call to Due) must not grow with the amount of mail
// that can't be delivered yet. A destination therefore sleeps while there is
// nothing to do for it, and each of its lanes (see lanes.go) is scanned only once,
// in order of due time. A lane's backlog (see backlog.go) holds:
//
//   - scanFrom, the due time at which the scan resumes. It's the constant never
//     if nothing is left to scan.
//   - The scanned entries, on wait lists by mailbox, so that a query can skip a
//     busy mailbox's whole list. An entry stays listed until it leaves the
//     queue, even after its job is returned, because the deliverer might not
//     start that job. Limits.Skip keeps us from returning one that's already
//     running.
type Schedule struct {
	self        mail.MemberID
	state       State
	resumeAfter mail.QueueKey            // where the previous call to Due hit its job limit, if it did
	reroute     func([]mail.ID)          // see NewSchedule
	isReverted  func(mail.MemberID) bool // see NewSchedule
	random      *rand.Rand               // has a fixed seed, so that simulations are repeatable

	backlogs map[tables.Lane]*backlog     // one per lane with mail; nil until the first query
	turns    map[mail.QueueKey][]*backlog // the same by destination, in the order in which they're served
	awake    map[mail.QueueKey]bool       // destinations that may have due mail and be able to take it; Due skips the rest
	wakeAt   mail.Time                    // earliest time that mail becomes due at a sleeping destination
	brakes   brakes                       // the applications' rates and suspensions

	// startedAt is the state machine's time at the first call to Due. Older
	// messages may have been delivered before a restart without the result
	// being reported.
	startedAt mail.Time
}

// State is the subset of fsm.FSM that a Schedule needs.
type State interface {
	View() *tables.View
	Changed() <-chan struct{}
	// TakeScheduled returns the lanes in which the given member has had
	// attempts scheduled since the last call, with the earliest attempt time in
	// each. It returns nil if that's unknown, as after a snapshot is installed.
	TakeScheduled(primary mail.MemberID) map[tables.Lane]mail.Time
	// LastControlIndex returns the index of the last entry that may have called
	// off a delivery.
	LastControlIndex() uint64
}

// maxMisrouted is the number of misrouted messages at which a query stops
// collecting jobs (see mustStop).
const maxMisrouted = 250

// NewSchedule returns the schedule for the member self. If Due finds messages
// whose destination has changed in the directory, it passes them to reroute
// instead of returning jobs for them. That function, normally [Queue.Reroute],
// must not block.
//
// isReverted, which may be nil, reports whether a member's disk is known to
// have been reverted to a snapshot, although the state may not say so yet.
func NewSchedule(self mail.MemberID, state State, reroute func([]mail.ID), isReverted func(mail.MemberID) bool) *Schedule {
	return &Schedule{self: self, state: state, reroute: reroute, isReverted: isReverted, random: rand.New(rand.NewPCG(1, 1))}
}

// Changed implements deliver.Queue.
func (s *Schedule) Changed() <-chan struct{} { return s.state.Changed() }

// Due returns the jobs that are due at now, within limits, and the time at
// which it should be called again even if nothing changes, which may be never.
// It implements deliver.Queue and must not be called concurrently.
//
// Destinations are served round-robin: after hitting the job limit, the next
// call resumes with the following destination, so those that sort first can't
// monopolize the connections. Resubmitted mail always comes last.
func (s *Schedule) Due(now mail.Time, limits deliver.Limits) (jobs []deliver.Job, next mail.Time, err error) {
	// Open the view second, so that it includes every attempt in scheduled.
	scheduled := s.state.TakeScheduled(s.self)
	v := s.state.View()
	defer v.Close()
	if s.startedAt == 0 {
		s.startedAt = v.Applied().Time
	}

	s.addScheduled(v, scheduled)
	released := s.brakes.beginQuery(v, s.self, time.Now())
	for _, lane := range released {
		s.awake[lane.Queue] = true
	}
	if limits.Recheck || now >= s.wakeAt {
		s.wakeDestinations(now)
	}

	q := dueQuery{Limits: limits, v: v, startedAt: s.startedAt, self: s.self, now: now, params: v.Params(), added: map[mail.ID]bool{}}
	settings := v.Settings()
	var keys []mail.QueueKey // suspending every queue also postpones DSNs, which stay pending in the state
	if !slices.Contains(settings.Suspended, mail.EveryQueue) {
		keys = rotateDestinations(slices.Sorted(maps.Keys(s.awake)), s.resumeAfter)
	}
	if len(released) > 0 { // or the destination that sorts first would get all of an application's rate
		s.random.Shuffle(firstResubmitQueue(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	}

	s.resumeAfter = ""
	for _, key := range keys {
		to, ok := ResolveDestination(v, key)
		// A suspended or unresolvable destination stays awake, so every query
		// checks it again.
		if ok && s.awake[key] && !settings.IsSuspended(key) {
			s.visit(&q, to)
		}
		if len(q.jobs) >= limits.Jobs {
			s.resumeAfter = key
			break
		}
	}

	if len(q.misrouted) > 0 {
		s.reroute(q.misrouted)
	}
	// If the scan stopped early after too many messages for busy mailboxes,
	// there may be deliverable mail behind them, so continue right away.
	if q.busyMessages >= maxBusyMessages {
		return q.jobs, now.Add(time.Millisecond), nil
	}
	return q.jobs, min(s.wakeAt, s.brakes.nextRelease(now)), nil
}

// addScheduled wakes the destinations that have newly scheduled attempts, and
// moves each backlog's scanFrom back to the earliest one. If scheduled is nil,
// or on the first call, it discards all backlogs and rescans every destination.
func (s *Schedule) addScheduled(v *tables.View, scheduled map[tables.Lane]mail.Time) {
	if scheduled == nil || s.backlogs == nil {
		s.backlogs, s.turns, s.awake = map[tables.Lane]*backlog{}, map[mail.QueueKey][]*backlog{}, map[mail.QueueKey]bool{}
		scheduled = map[tables.Lane]mail.Time{}
		for _, lane := range v.QueuedLanes(s.self) {
			scheduled[lane] = 0 // scan the whole lane
		}
	}

	for lane, at := range scheduled {
		b := s.backlogs[lane]
		if b == nil {
			b = &backlog{lane: lane, scanFrom: never}
			s.backlogs[lane], s.turns[lane.Queue] = b, append(s.turns[lane.Queue], b)
		}
		b.scanFrom = min(b.scanFrom, at)
		s.awake[lane.Queue] = true
	}
}

// wakeDestinations wakes every destination that has messages on a wait list or
// due mail that hasn't been scanned (mayBeDue), and recomputes s.wakeAt.
func (s *Schedule) wakeDestinations(now mail.Time) {
	s.wakeAt = never
	for lane, b := range s.backlogs {
		if b.mayBeDue(now) && !s.brakes.isStopped[lane] {
			s.awake[lane.Queue] = true
		}
		if b.scanFrom > now {
			s.wakeAt = min(s.wakeAt, b.scanFrom)
		}
	}
}

// visit collects a destination's jobs, then puts it to sleep if there is
// nothing more to do for now. That includes when its capacity is
// deliver.Parked, meaning that it can't take any jobs until the deliverer sets
// Limits.Recheck.
//
// It skips a database during a switchover. Mail delivered then would miss the
// final replication run, and the new copy would end up receiving it twice: once
// from the Safety Net and once from the old copy.
func (s *Schedule) visit(q *dueQuery, to deliver.Destination) {
	d, isDatabase := q.v.SharedDatabase(to.Database)
	if d.SwitchoverDeadline > q.now {
		s.wakeAt = min(s.wakeAt, d.SwitchoverDeadline)
		return
	}
	if isDatabase && IsPaused(q.v, &d, s.isReverted) {
		s.wakeAt = min(s.wakeAt, q.now.Add(time.Second)) // s.isReverted can change without the state
		return
	}

	ready := s.readyLanes(q, to.Key)
	destinationParked := false
	if len(ready) > 0 {
		slots := q.Capacity(to)
		destinationParked = slots == deliver.Parked
		// Parked is negative, so a parked destination gets no jobs.
		s.serveLanes(q, ready, to, min(len(q.jobs)+slots, q.Jobs))
	}

	if destinationParked || !slices.ContainsFunc(ready, func(b *backlog) bool { return b.mayBeDue(q.now) }) {
		delete(s.awake, to.Key)
	}
	s.pruneLanes(to.Key, q.now)
}

// IsPaused reports whether d's mail has to wait for an activation, because the
// active server was reverted to a snapshot and would reuse IMAP UIDs. See
// [NewSchedule] for isReverted.
func IsPaused(v *tables.View, d *tables.Database, isReverted func(mail.MemberID) bool) bool {
	server := v.ServerOf(d.Name, d.Active)
	return server.Revert.PausesService(d.ActivatedAt) || isReverted != nil && isReverted(server.Member)
}

// rotateDestinations rotates the sorted keys so that they start after last. The
// first resubmit queue and all keys after it stay at the end, in order. Only
// mail.UnroutedQueue sorts after the resubmit queues.
func rotateDestinations(keys []mail.QueueKey, last mail.QueueKey) []mail.QueueKey {
	end := firstResubmitQueue(keys)
	n, found := slices.BinarySearch(keys[:end], last)
	if found {
		n++
	}
	return slices.Concat(keys[n:end], keys[:n], keys[end:])
}

// firstResubmitQueue returns the index of the first resubmit queue, or len(keys).
func firstResubmitQueue(keys []mail.QueueKey) int {
	if i := slices.IndexFunc(keys, func(k mail.QueueKey) bool { return k.Kind() == mail.QueueResubmit }); i >= 0 {
		return i
	}
	return len(keys)
}

// IsCurrent reports whether to is still its queue's destination, which may not be
// the case after a failover. It implements deliver.Queue.
func (s *Schedule) IsCurrent(to deliver.Destination) bool {
	v := s.state.View()
	defer v.Close()
	current, ok := ResolveDestination(v, to.Key)
	return ok && current == to
}

// IsStillDue implements deliver.Queue. It only reads the state if something
// other than ordinary mail flow has changed it since j was created, because a
// message's row can have a thousand recipients.
func (s *Schedule) IsStillDue(j *deliver.Job, now mail.Time) bool {
	if s.state.LastControlIndex() <= j.AsOf {
		return true
	}
	v := s.state.View()
	defer v.Close()

	key := j.Destination.Key
	if to, _ := ResolveDestination(v, key); to != j.Destination || v.Settings().Holds(laneOf(j)) {
		return false
	}
	if d, ok := v.SharedDatabase(key.Database()); ok && (d.SwitchoverDeadline > now || IsPaused(v, &d, s.isReverted)) {
		return false
	}
	m, ok := v.Message(j.ID)
	if !ok || !m.Active() || m.Suspension != nil {
		return false
	}

	return !slices.ContainsFunc(j.Recipients, func(was deliver.Recipient) bool {
		r := &m.Recipients[was.Index]
		hasMoved := r.Destination() != key || r.Address != was.Address || queue.NeedsReroute(v.Tables, m, was.Index)
		return r.State != tables.Pending || hasMoved
	})
}

// ResolveDestination returns the current destination for a queue. Resubmitted
// mail goes to the same server as new mail for its database.
//
// It returns false if the queue's database doesn't exist or has no active copy.
// The mail then stays queued until an administrator intervenes.
func ResolveDestination(v *tables.View, key mail.QueueKey) (deliver.Destination, bool) {
	to := deliver.Destination{Key: key, Addr: directory.HopOf(key), IsResubmit: key.Kind() == mail.QueueResubmit}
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
	// The deliverer throttles resubmissions to a copy that has just replaced another.
	if d.Previous != "" {
		to.TookOverAt = d.ActivatedAt
	}
	return to, true
}

// dueQuery holds the state of a single call to Due. In the embedded Limits,
// Jobs is the maximum length of jobs, and Mailboxes counts the running
// deliveries to each mailbox. The caller expects us to add our jobs to those
// counts.
type dueQuery struct {
	deliver.Limits
	v            *tables.View
	startedAt    mail.Time
	self         mail.MemberID
	now          mail.Time
	params       params.Params
	retry        []time.Duration // retry schedule; parsed lazily, since most queries find no jobs
	asOf         uint64          // v's log index; read along with retry
	msg          *tables.Message // last message decoded, cached because it may have many destinations
	jobs         []deliver.Job
	added        map[mail.ID]bool // messages with a job for the current destination
	misrouted    []mail.ID        // messages that must be rerouted before delivery
	busyMessages int              // messages that this query put on a wait list instead of adding a job
}

// tryAddJob adds a job for a due message, omitting recipients whose mailboxes
// are busy. It adds nothing if all of them are busy, or if the message no
// longer exists or has to be rerouted first.
//
// If all the mailboxes are busy, it returns the wait lists that the message
// belongs on. It does the same for a message that yields to new mail, unless
// list, the one being served, is already the one for it. Otherwise it returns nil.
func (q *dueQuery) tryAddJob(id mail.ID, to deliver.Destination, list string) (waitsFor []string) {
	if q.msg == nil || q.msg.ID != id {
		m, ok := q.v.Message(id)
		if !ok {
			return nil
		}
		q.msg = m
	}

	j := q.newJob(q.msg, to)
	isMisrouted := func(r deliver.Recipient) bool { return queue.NeedsReroute(q.v.Tables, q.msg, r.Index) }
	if slices.ContainsFunc(j.Recipients, isMisrouted) {
		q.misrouted = append(q.misrouted, id)
		return nil
	}

	if later := q.laterList(&j); later != "" && later != list {
		q.busyMessages++
		return []string{later}
	}

	// A job for this queue has no recipients, only DSNs to generate.
	if to.Key == mail.DSNQueue {
		j.PendingDSNs = pendingDSNs(q.msg)
	}

	if to.Database != "" && len(j.Recipients) > 0 {
		isBusy := func(r deliver.Recipient) bool { return q.isBusy(r.Mailbox()) }
		if !slices.ContainsFunc(j.Recipients, func(r deliver.Recipient) bool { return !isBusy(r) }) {
			return q.chooseWaitLists(j)
		}
		j.Recipients = slices.DeleteFunc(j.Recipients, isBusy)
		q.orderTransactions(&j)
		// A job's LMTP or SMTP transactions run one after another, so count
		// only the first one's mailboxes as being in use.
		for _, r := range j.Recipients[:min(len(j.Recipients), j.TransactionSize())] {
			q.Mailboxes[r.Mailbox()]++
		}
	}

	q.jobs, q.added[id] = append(q.jobs, j), true
	return nil
}

// orderTransactions applies the mailbox server's per-transaction recipient
// limit to j. If j needs several transactions, the recipients with the fewest
// attempts go first. Otherwise one hung mailbox would hold up the rest of a
// mailing list on every retry.
func (q *dueQuery) orderTransactions(j *deliver.Job) {
	if len(j.Recipients) == 1 {
		return // skip the lookup in the common case
	}
	hop, _ := q.v.NextHop(j.Destination.Addr)
	j.MaxRecipients = hop.MaxRecipients
	if len(j.Recipients) > j.TransactionSize() {
		slices.SortStableFunc(j.Recipients, func(a, b deliver.Recipient) int { return a.Attempts - b.Attempts })
	}
}

// chooseWaitLists returns the wait lists for a job whose mailboxes are all busy,
// which are normally those mailboxes. If another recipient at this destination
// has a retry scheduled, that retry may come due before any of them is free, so
// it picks noMailbox instead.
func (q *dueQuery) chooseWaitLists(j deliver.Job) (mailboxes []string) {
	for i := range q.msg.Recipients {
		r := &q.msg.Recipients[i]
		if r.State == tables.Pending && r.NextAttempt > q.now && r.Destination() == j.Destination.Key {
			return []string{noMailbox}
		}
	}
	q.busyMessages++
	for _, r := range j.Recipients {
		mailboxes = append(mailboxes, r.Mailbox())
	}
	return mailboxes
}

// isBusy reports whether a mailbox is at its limit of concurrent deliveries,
// counting both running ones and the jobs added by this query.
func (q *dueQuery) isBusy(mailbox string) bool {
	return q.Mailboxes[mailbox] >= deliver.MaxMailboxConcurrency
}

// NextHop returns the settings with which the deliverer connects to addr. An MX
// domain without its own settings uses the ones shared by all MX domains. If
// nothing is configured, only the Address field is set.
func (q *Queue) NextHop(addr directory.Addr) directory.NextHop {
	v := q.State.View()
	defer v.Close()
	h, _ := directory.SettingsFor(addr, v.NextHop)
	return h
}

// CountDelivering returns the number of members that may be delivering mail,
// always including this one.
func (q *Queue) CountDelivering() int { return countDelivering(q.State.Settings(), q.Self) }

func countDelivering(s *tables.Settings, self mail.MemberID) int {
	return tables.Count(s.Members, func(m tables.Member) bool {
		return m.ID == self || m.Up && !m.Witness && m.DrainedAt == 0 && !m.IsRetired()
	})
}
