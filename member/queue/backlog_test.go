package queue

import (
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/store/state"
)

// scheduleBench stands in for the deliverer. It drives a Schedule against a
// real state and counts the Schedule's reads.
type scheduleBench struct {
	*admintest.Boundary
	schedule *Schedule
	running  []deliver.Job
	accepted int
	reads    int // rows, keys, seeks and destination capacity queries
}

func newScheduleBench(t *testing.T) *scheduleBench {
	b := &scheduleBench{Boundary: admintest.New(t)}
	b.schedule = NewSchedule(admintest.M1, b, func([]mail.ID) { t.Error("unexpected request to reroute messages") }, nil)
	return b
}

type countingReader struct {
	state.Reader
	reads *int
}

func (r countingReader) Get(key []byte) ([]byte, bool) {
	*r.reads++
	return r.Reader.Get(key)
}

func (r countingReader) Scan(lower, upper []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		*r.reads++
		for k, v := range r.Reader.Scan(lower, upper) {
			if *r.reads++; !yield(k, v) {
				return
			}
		}
	}
}

func (b *scheduleBench) View() *tables.View {
	v := b.Boundary.View()
	v.Reader = countingReader{Reader: v.Reader, reads: &b.reads}
	return v
}

func (b *scheduleBench) accept(to ...string) mail.ID {
	b.accepted++
	b.Now++
	id := mail.ContentID{14: byte(b.accepted >> 8), 15: byte(b.accepted)}
	return b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:  mail.Content{ID: id, Size: 100, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{Recipients: to, Relay: true},
		Primary:  admintest.M1,
		Holders:  []mail.MemberID{admintest.M1, admintest.M2},
	}}).ID
}

// query returns the jobs that are due. Databases share 20 slots, and each
// domain has domainRoom.
func (b *scheduleBench) query(domainRoom int, recheck bool) []deliver.Job {
	jobs, _, _ := b.schedule.Due(b.Now, b.limits(domainRoom, recheck))
	return jobs
}

func (b *scheduleBench) limits(domainRoom int, recheck bool) deliver.Limits {
	limits := deliver.Limits{Jobs: 5000, Recheck: recheck, Mailboxes: map[string]int{}}
	limits.Capacity = func(to deliver.Destination) int {
		if b.reads++; to.IsMX() {
			return domainRoom
		}
		return 20 - len(b.running)
	}
	limits.Skip = func(id mail.ID, _ deliver.Destination) bool {
		return slices.ContainsFunc(b.running, func(j deliver.Job) bool { return j.ID == id })
	}
	for _, j := range b.running {
		for _, r := range j.Recipients {
			limits.Mailboxes[r.Mailbox()]++
		}
	}
	return limits
}

// finish reports result for every recipient in jobs. Deferred recipients are
// due again in an hour.
func (b *scheduleBench) finish(result mail.Result, jobs ...deliver.Job) {
	report := command.Report{Member: admintest.M1}
	for _, j := range jobs {
		r := mail.AttemptResult{ID: j.ID}
		for _, to := range j.Recipients {
			o := mail.Outcome{Recipient: to.Index, Result: result, Next: b.Now.Add(time.Hour), Activation: 1, Queue: j.Destination.Key}
			r.Outcomes = append(r.Outcomes, o)
		}
		report.Reports = append(report.Reports, r)
	}
	b.Must(command.KindReport, report)
}

// costOfMessage delivers a message to a healthy mailbox and returns the number
// of reads that the Schedule needed.
func (b *scheduleBench) costOfMessage(t *testing.T) int {
	t.Helper()
	b.reads = 0
	id := b.accept("bob@example.test")
	jobs := b.query(deliver.Parked, false)
	if len(jobs) != 1 || jobs[0].ID != id {
		t.Fatalf("%d jobs, want the new message", len(jobs))
	}
	b.finish(mail.Delivered, jobs...)
	b.query(deliver.Parked, false)
	return b.reads
}

func TestDeadDomainsDoNotSlowOtherMail(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	const domains = 2000
	b := newScheduleBench(t)
	b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: "mx:"}}})
	b.costOfMessage(t) // fills the caches
	usual := b.costOfMessage(t)
	for first := 0; first < domains; first += 100 {
		var to []string
		for n := range 100 {
			to = append(to, fmt.Sprintf("carl@dead%d.example", first+n))
		}
		b.accept(to...)
	}
	b.query(deliver.Parked, false)
	if cost := b.costOfMessage(t); cost > usual {
		t.Errorf("got %d reads with domains waiting for a slot, want at most %d", cost, usual)
	}
	for attempt := range 2 {
		jobs := b.query(1, attempt == 0)
		if len(jobs) != domains {
			t.Fatalf("attempt %d: got %d jobs, want one per domain", attempt, len(jobs))
		}
		b.finish(mail.Deferred, jobs...)
		b.query(1, false)
		if cost := b.costOfMessage(t); cost > usual {
			t.Errorf("got %d reads with domains waiting for a retry, want at most %d", cost, usual)
		}
		b.Pass(time.Hour)
	}
}

func TestDeliveryPausesDuringSwitchover(t *testing.T) {
	const wait = 2 * time.Minute
	for name, end := range map[string]func(*scheduleBench, command.DatabaseChange){
		"it is given up": func(b *scheduleBench, c command.DatabaseChange) {
			c.Wait = 0
			b.Must(command.KindDatabase, c)
		},
		"its deadline passes": func(b *scheduleBench, _ command.DatabaseChange) { b.Now = b.Now.Add(wait) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newScheduleBench(t)
			b.accept("bob@example.test")
			database := b.query(0, false)[0].Destination.Database
			change := command.DatabaseChange{Op: ops.Switchover, Name: database, Wait: mail.Duration(wait.Milliseconds())}
			b.Must(command.KindDatabase, change)
			jobs, next, _ := b.schedule.Due(b.Now, b.limits(0, false))
			if len(jobs) != 0 {
				t.Errorf("got %d jobs during the switchover, want 0", len(jobs))
			}
			if next != b.Now.Add(wait) {
				t.Errorf("the next query is at %v, want the deadline %v", next, b.Now.Add(wait))
			}
			end(b, change)
			if jobs := b.query(0, false); len(jobs) != 1 {
				t.Errorf("%d jobs after the switchover, want 1", len(jobs))
			}
		})
	}
}

func TestSlowMailboxDelaysOnlyItsOwnMail(t *testing.T) {
	const slow = "slow@example.test"
	b := newScheduleBench(t)
	b.costOfMessage(t) // fills the caches
	usual := b.costOfMessage(t)
	var waiting []mail.ID
	for range maxBusyMessages + 50 {
		waiting = append(waiting, b.accept(slow))
	}
	waiting = append(waiting, b.accept(slow, "cy@example.test"))
	if b.running = b.query(0, false); len(b.running) != deliver.MaxMailboxConcurrency {
		t.Fatalf("got %d deliveries to one mailbox, want MaxMailboxConcurrency", len(b.running))
	}
	jobs := b.query(0, false)
	if len(jobs) != 1 || len(jobs[0].Recipients) != 1 || jobs[0].Recipients[0].Address == slow {
		t.Fatalf("jobs %+v, want one for the other recipient of the last message", jobs)
	}
	b.finish(mail.Delivered, jobs...)
	b.query(0, false)
	if cost := b.costOfMessage(t); cost > usual {
		t.Errorf("got %d reads with a backlog for the slow mailbox, want at most %d", cost, usual)
	}

	var delivered []mail.ID
	for len(b.running) > 0 && len(delivered) <= len(waiting) {
		b.finish(mail.Delivered, b.running[0])
		delivered = append(delivered, b.running[0].ID)
		b.running, b.reads = b.running[1:], 0
		b.query(0, false) // the deliverer may not start a job, and must then get it again
		b.running = append(b.running, b.query(0, false)...)
		if b.reads > 3*usual || len(b.running) > deliver.MaxMailboxConcurrency {
			t.Fatalf("too many reads (%d) or deliveries (%d)", b.reads, len(b.running))
		}
	}
	if !slices.Equal(delivered, waiting) {
		t.Errorf("deliveries are incomplete or out of order: got %d of %d messages", len(delivered), len(waiting))
	}
	if n := len(b.schedule.backlogs); n > 0 {
		t.Errorf("got %d backlogs with no mail queued, want 0", n)
	}
}

func TestSubaddressesShareTheirMailboxLimit(t *testing.T) {
	b := newScheduleBench(t)
	for i := range 3 * deliver.MaxMailboxConcurrency {
		b.accept(fmt.Sprintf("slow+%d@example.test", i))
	}
	if b.running = b.query(0, false); len(b.running) != deliver.MaxMailboxConcurrency {
		t.Fatalf("got %d deliveries to one mailbox, want MaxMailboxConcurrency", len(b.running))
	}
	if jobs := b.query(0, false); len(jobs) > 0 {
		t.Errorf("got %d more deliveries to a busy mailbox, want 0", len(jobs))
	}
}

func TestMessageForASlowAndABusyMailboxWaitsOnlyForTheBusyOne(t *testing.T) {
	const slow, busy = "slow@example.test", "cy@example.test"
	b := newScheduleBench(t)
	for range 10 * deliver.MaxMailboxConcurrency {
		b.accept(slow)
	}
	for range deliver.MaxMailboxConcurrency {
		b.accept(busy)
	}
	both := b.accept(slow, busy)
	b.running = b.query(0, false)
	b.finish(mail.Delivered, b.running[deliver.MaxMailboxConcurrency:]...)
	b.running = b.running[:deliver.MaxMailboxConcurrency]
	if jobs := b.query(0, false); len(jobs) != 1 || jobs[0].ID != both {
		t.Errorf("jobs %+v, want the one for both mailboxes", jobs)
	}
}

// One mailbox hangs. The other has the longer wait list, but only briefly.
func TestIdleMailboxDoesNotWaitForAHungOne(t *testing.T) {
	const hung, cy = "hung@example.test", "cy@example.test"
	b := newScheduleBench(t)
	for range deliver.MaxMailboxConcurrency {
		b.accept(hung)
		b.accept(cy)
	}
	b.accept(cy)
	both := b.accept(hung, cy)
	isForCy := func(j deliver.Job) bool { return j.Recipients[0].Address == cy }
	running := b.query(0, false)
	b.running = slices.DeleteFunc(slices.Clone(running), isForCy)
	b.finish(mail.Delivered, slices.DeleteFunc(running, func(j deliver.Job) bool { return !isForCy(j) })...)

	jobs := b.query(0, false)
	if len(jobs) != 2 || jobs[1].ID != both || !isForCy(jobs[1]) {
		t.Fatalf("jobs %+v, want cy's last two messages", jobs)
	}
	b.finish(mail.Delivered, jobs...)
	b.query(0, false)

	b.finish(mail.Delivered, b.running...)
	b.running = nil
	if jobs = b.query(0, false); len(jobs) != 1 || jobs[0].ID != both {
		t.Fatalf("jobs %+v, want the rest of the message for both mailboxes", jobs)
	}
	b.finish(mail.Delivered, jobs...)
	b.query(0, false)
	if n := len(b.schedule.backlogs); n > 0 {
		t.Errorf("got %d backlogs with no mail queued, want 0", n)
	}
}

// bounce queues a DSN to sender@far.test, about mail from the given kind of client.
func (b *scheduleBench) bounce(kind mail.ClientKind, relay bool) {
	submission := func(envelope mail.Envelope) mail.Submission {
		b.accepted++
		b.Now++
		id := mail.ContentID{14: byte(b.accepted >> 8), 15: byte(b.accepted)}
		return mail.Submission{
			Content:  mail.Content{ID: id, Size: 100, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
			Envelope: envelope,
			Primary:  admintest.M1,
			Holders:  []mail.MemberID{admintest.M1, admintest.M2},
		}
	}
	original := submission(mail.Envelope{ReversePath: "sender@far.test", Recipients: []string{"bob@example.test"}, Relay: relay})
	original.Trace.Client = mail.Client{Kind: kind, Name: "client"}
	if kind == mail.UserClient {
		original.Trace.User = "client"
	}
	id := b.Must(command.KindAccept, command.Accept{Submission: original}).ID

	b.Must(command.KindReport, command.Report{Member: admintest.M1, Reports: []mail.AttemptResult{{
		ID:       id,
		Outcomes: []mail.Outcome{{Result: mail.Expired, Activation: 1, Reply: *mail.Replyf(554, "5.4.7", "expired")}},
		Bounce:   new(submission(mail.Envelope{Recipients: []string{"sender@far.test"}})),
	}}})
}

func TestOutsidersDSNsGoLastAtALimitedSmartHost(t *testing.T) {
	const hop, flood = "smtp://out.test:25", maxBusyMessages + 10
	b := newScheduleBench(t)
	b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: hop, Rate: "1/1s"}}})
	b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: hop}}})

	// sendOne relays one message, as the rate allows, and returns its recipient.
	sendOne := func() string {
		for {
			limits := b.limits(0, false)
			limits.Capacity = func(deliver.Destination) int { return 1 }
			jobs, next, _ := b.schedule.Due(b.Now, limits)
			if len(jobs) > 0 {
				b.finish(mail.Relayed, jobs...)
				return jobs[0].Recipients[0].Address
			}
			if next != b.Now.Add(time.Millisecond) {
				return ""
			}
		}
	}

	const withRelay, withoutRelay = true, false
	b.bounce(mail.TrustedClient, withoutRelay) // through a gateway
	b.bounce(mail.UntrustedClient, withRelay)  // a milter added a recipient
	for range flood - 2 {
		b.bounce(mail.UntrustedClient, withoutRelay)
	}
	b.accept("first@far.test")
	b.bounce(mail.UserClient, withRelay)
	b.accept("third@far.test")
	for _, want := range []string{"first@far.test", "sender@far.test", "third@far.test", "sender@far.test"} {
		if got := sendOne(); got != want {
			t.Fatalf("relayed mail to %q, want %s", got, want)
		}
	}

	b.accept("later@far.test")
	b.reads = 0
	if got := sendOne(); got != "later@far.test" || b.reads > 50 {
		t.Errorf("relayed mail to %q after %d reads, want the new message without rereading the DSNs", got, b.reads)
	}

	left := 0
	for sendOne() != "" {
		left++
	}
	if left != flood-1 {
		t.Errorf("relayed %d more DSNs, want %d", left, flood-1)
	}
}

func TestMessageOnTwoWaitListsGetsOneJob(t *testing.T) {
	b := newScheduleBench(t)
	for range deliver.MaxMailboxConcurrency + 1 {
		b.accept("bob@example.test", "cy@example.test")
	}
	b.finish(mail.Delivered, b.query(0, false)...)
	if jobs := b.query(0, false); len(jobs) != 1 {
		t.Errorf("got %d jobs for the last message, want 1", len(jobs))
	}
}

// newListBench returns a bench whose mailbox server accepts one recipient at a time.
func newListBench(t *testing.T) *scheduleBench {
	b := newScheduleBench(t)
	v := b.View()
	defer v.Close()
	to, _ := ResolveDestination(v, "db/DB1")
	b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: to.Addr, MaxRecipients: 1}}})
	return b
}

func TestOtherMailDoesNotWaitForLists(t *testing.T) {
	b := newListBench(t)
	for range deliver.MaxMailboxConcurrency {
		b.accept("bob@example.test", "cy@example.test")
	}
	other := b.accept("cy@example.test")
	if !slices.ContainsFunc(b.query(0, false), func(j deliver.Job) bool { return j.ID == other }) {
		t.Error("message was held up by mailing list deliveries that haven't reached its mailbox")
	}
}

func TestListTriesNewRecipientsBeforeRetries(t *testing.T) {
	b := newListBench(t)
	b.accept("bob@example.test", "cy@example.test")
	first := b.query(0, false)[0]
	first.Recipients = first.Recipients[:first.TransactionSize()]
	b.finish(mail.Deferred, first)

	b.Now = b.Now.Add(2 * time.Hour)
	if next := b.query(0, false)[0].Recipients[0]; next.Address != "cy@example.test" {
		t.Errorf("the next delivery is for %s, want the recipient that was not tried", next.Address)
	}
}

func TestRetryDoesNotWaitForASlowMailbox(t *testing.T) {
	const slow = "slow@example.test"
	b := newScheduleBench(t)
	for range 2 * deliver.MaxMailboxConcurrency {
		b.accept(slow)
	}
	both := b.accept(slow, "cy@example.test")
	b.running = b.query(0, false)
	b.finish(mail.Deferred, b.running[deliver.MaxMailboxConcurrency])
	b.running = b.running[:deliver.MaxMailboxConcurrency]
	b.query(0, false)
	b.Now = b.Now.Add(2 * time.Hour)
	if jobs := b.query(0, false); len(jobs) != 1 || jobs[0].ID != both {
		t.Errorf("jobs %+v, want the retry", jobs)
	}
}

func TestBatchesAreLimitedByMessagesAndRecipients(t *testing.T) {
	b := newScheduleBench(t)
	var list []string
	for n := range 1000 {
		list = append(list, fmt.Sprintf("u%d@example.test", n))
	}
	var ids []mail.ID
	for _, recipients := range []int{1000, 1000, 1, 1, 1, 1000} {
		ids = append(ids, b.accept(list[:recipients]...))
	}
	v := b.View()
	defer v.Close()
	if got, want := v.Batches(ids, 3), [][]mail.ID{ids[:2], ids[2:5], ids[5:]}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("batches %v, want %v", got, want)
	}
}

func TestMailForARevertedServerWaitsForAnActivation(t *testing.T) {
	b := newScheduleBench(t)
	b.ReportServer("a", admintest.HealthyServer())
	isUnreported := true
	b.schedule.isReverted = func(id mail.MemberID) bool { return isUnreported && id == admintest.M1 }
	b.accept("bob@example.test")
	expect := func(when string, want int) {
		t.Helper()
		if got := len(b.query(deliver.Parked, false)); got != want {
			t.Errorf("%s: %d jobs, want %d", when, got, want)
		}
	}

	expect("before the report", 0)
	b.Must(command.KindRollback, command.Rollback{Member: admintest.M1, RevertID: 1, From: b.Now})
	isUnreported = false
	b.Pass(time.Minute)
	expect("after the report", 0)

	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "a", From: "a", Activation: 1, Auto: true, Term: 1})
	expect("after service has resumed", 1)
}
