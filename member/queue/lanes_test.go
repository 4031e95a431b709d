package queue

import (
	"encoding/binary"
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/deliver"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

var floodSize = flag.Int("flood", 5000, "number of messages ahead of a password reset, such as 100000")

const limitedHop directory.Addr = "smtp://out.test:25"

// newLaneBench returns a bench whose default route is a smart host with a rate.
func newLaneBench(t *testing.T) *scheduleBench {
	b := newScheduleBench(t)
	b.Must(command.KindNextHop, command.NextHops{Put: []directory.NextHop{{Address: limitedHop, Rate: "10/1s"}}})
	b.Must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: limitedHop}}})
	return b
}

// submit accepts n messages from an application, each for a new recipient in domain.
// It returns the last one.
func (b *scheduleBench) submit(n int, application, domain string, primary mail.MemberID) (id mail.ID) {
	for range n {
		b.accepted++
		b.Now++
		to := fmt.Sprint("u", b.accepted, "@", domain)
		s := mail.Submission{
			Content:  mail.Content{Size: 100, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
			Envelope: mail.Envelope{ReversePath: "app@example.test", Recipients: []string{to}, Relay: true},
			Trace:    mail.Trace{Application: application},
			Primary:  primary,
			Holders:  []mail.MemberID{admintest.M1, admintest.M2},
		}
		binary.BigEndian.PutUint64(s.Content.ID[8:], uint64(b.accepted))
		id = b.Must(command.KindAccept, command.Accept{Submission: s}).ID
	}
	return id
}

// start starts the jobs that fit in the given number of slots.
func (b *scheduleBench) start(slots int) []deliver.Job {
	limits := b.limits(0, false)
	limits.Jobs, limits.Capacity = slots, func(deliver.Destination) int { return slots }
	jobs, _, _ := b.schedule.Due(b.Now, limits)
	for i := range jobs {
		b.schedule.Started(&jobs[i])
	}
	return jobs
}

// wantPrompt delivers mail until it's reset's turn, and reports result for it. Other
// mail may take one round of the slots first, and cost extraReads besides.
func (b *scheduleBench) wantPrompt(t *testing.T, when string, reset mail.ID, slots, extraReads int, result mail.Result) {
	t.Helper()
	b.reads = 0
	for range 2 {
		jobs := b.start(slots)
		if i := slices.IndexFunc(jobs, func(j deliver.Job) bool { return j.ID == reset }); i >= 0 {
			if limit := 30 + 8*slots + extraReads; b.reads > limit {
				t.Errorf("%s, %d slots: got %d reads, want at most %d", when, slots, b.reads, limit)
			}
			b.finish(result, jobs[i])
			return
		}
		b.finish(mail.Delivered, jobs...)
	}
	t.Fatalf("%s, %d slots: the reset wasn't started in two turns", when, slots)
}

func TestResetOvertakesAFlood(t *testing.T) {
	flood := *floodSize
	if testing.Short() {
		flood = 300
	}
	for _, domain := range []string{"far.test", "example.test"} { // a next hop and a database
		t.Run(domain, func(t *testing.T) {
			b := newLaneBench(t)
			b.start(1)
			b.submit(flood, "news", domain, admintest.M2)
			reset := b.submit(1, "shop", domain, admintest.M2)
			b.Fail(admintest.M2)
			for range flood / 100 {
				b.Must(command.KindTakeover, command.MemberChange{Member: admintest.M2, Rows: 100})
			}
			b.wantPrompt(t, "after a takeover", reset, 1, 0, mail.Delivered)
			b.Must(command.KindMemberUp, command.MemberChange{Member: admintest.M2})

			for _, slots := range []int{1, 20} {
				b.wantPrompt(t, "new", b.submit(1, "shop", domain, admintest.M1), slots, 0, mail.Delivered)
				b.wantPrompt(t, "without an application", b.submit(1, "", domain, admintest.M1), slots, 0, mail.Delivered)

				reset = b.submit(1, "shop", domain, admintest.M1)
				b.Restart()
				b.schedule = NewSchedule(admintest.M1, b, nil, nil)
				b.wantPrompt(t, "after a restart", reset, slots, 0, mail.Deferred)
				b.Pass(time.Hour)
				b.wantPrompt(t, "after a deferral", reset, slots, 0, mail.Delivered)
			}
		})
	}
}

// At a limited hop, all of a lane's due retries are read before one of them starts.
func TestResetOvertakesAFloodOfRetries(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	const twoScans = 2 * 5 * maxBusyMessages // in reads
	b := newLaneBench(t)
	b.submit(4*maxBusyMessages, "news", "far.test", admintest.M1)
	for jobs := range slices.Chunk(b.start(4*maxBusyMessages), 50) {
		b.Now++
		b.finish(mail.Deferred, jobs...)
	}
	b.Pass(time.Hour)

	for _, slots := range []int{1, 20} {
		reset := b.submit(1, "shop", "far.test", admintest.M1)
		b.schedule = NewSchedule(admintest.M1, b, nil, nil)
		b.wantPrompt(t, "new", reset, slots, twoScans, mail.Deferred)
		b.Pass(time.Hour)
		b.wantPrompt(t, "after a deferral", reset, slots, twoScans, mail.Delivered)
	}
}

func TestEachOfManyLanesGetsItsTurn(t *testing.T) {
	lanes := 1000
	if testing.Short() {
		lanes = 100
	}
	for _, slots := range []int{1, 20} {
		b := newLaneBench(t)
		for n := range lanes {
			b.submit(2, fmt.Sprint("app", n), "far.test", admintest.M1)
		}
		b.start(0) // finds the lanes, with a seek for each

		turns := map[string]int{}
		for sent := 0; sent < 2*lanes; sent += slots {
			b.reads = 0
			jobs := b.start(slots)
			if len(jobs) != slots || b.reads > 10+8*slots {
				t.Fatalf("after %d messages: got %d jobs for %d slots, with %d reads", sent, len(jobs), slots, b.reads)
			}
			for _, j := range jobs {
				if turns[j.Trace.Application]++; turns[j.Trace.Application] != 1+sent/lanes {
					t.Fatalf("after %d messages: %s had turn %d", sent, j.Trace.Application, turns[j.Trace.Application])
				}
			}
			b.finish(mail.Relayed, jobs...)
		}

		if s := b.schedule; len(b.start(slots))+len(s.backlogs)+len(s.turns)+len(s.awake) > 0 {
			t.Errorf("with no mail queued, %d lanes of %d destinations are left", len(s.backlogs), len(s.turns))
		}
	}
}

func TestSpareSlotsGoToTheLongerLanes(t *testing.T) {
	for _, domain := range []string{"far.test", "example.test"} {
		b := newLaneBench(t)
		for application, n := range map[string]int{"": 1, "shop": 3, "news": 30} {
			b.submit(n, application, domain, admintest.M1)
		}
		for _, from := range []string{"the queue", "the wait lists"} {
			jobs, ids, news := b.start(20), map[mail.ID]bool{}, 0
			for _, j := range jobs {
				if ids[j.ID] = true; j.Trace.Application == "news" {
					news++
				}
			}
			if len(jobs) != 20 || len(ids) != 20 || news != 16 {
				t.Errorf("%s, from %s: got %d jobs, %d distinct, %d news; want 20, 20, 16", domain, from, len(jobs), len(ids), news)
			}
		}
	}
}

func TestDetourTakesEveryLaneThatIsNotSuspended(t *testing.T) {
	b := newLaneBench(t)
	b.submit(1, "staging", "far.test", admintest.M1)
	want := []mail.ID{b.submit(1, "", "far.test", admintest.M1), b.submit(1, "shop", "far.test", admintest.M1)}
	b.submit(1, "shop", "example.test", admintest.M1)
	b.Must(command.KindQueue, command.QueueChange{Key: mail.QueueApplication.Key("staging"), Suspend: true})

	v := b.View()
	defer v.Close()
	if _, got := detourCandidates(v, admintest.M1, limitedHop.Queue(), maxDetourMessages); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if _, got := detourCandidates(v, admintest.M1, limitedHop.Queue(), 1); !slices.Equal(got, want[:1]) {
		t.Errorf("with a limit of 1: got %v, want %v", got, want[:1])
	}
}

func TestFailoverRetriesEveryLaneAndRestoresSuspendedMail(t *testing.T) {
	b := newLaneBench(t)
	copies := []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:24"}, {Name: "b", Addr: "lmtp://127.0.0.2:24"}}
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB1", Copies: copies})
	b.submit(1, "staging", "example.test", admintest.M1)
	b.finish(mail.Delivered, b.start(1)...)
	for _, application := range []string{"", "shop", "shop2", "staging"} {
		b.submit(3, application, "example.test", admintest.M1)
	}
	b.submit(1, "shop", "far.test", admintest.M1)
	b.finish(mail.Deferred, b.start(20)...)
	b.Must(command.KindQueue, command.QueueChange{Key: mail.QueueApplication.Key("staging"), Suspend: true})

	b.Pass(time.Minute)
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, DataThrough: admintest.Start})
	for range 10 { // batches that end within lanes
		b.Must(command.KindAdvance, command.Advance{Request: 1, Rows: 2})
	}

	got := map[string]int{}
	for _, j := range b.start(20) {
		if b.schedule.IsStillDue(&j, b.Now) {
			got[fmt.Sprint(j.Destination.Key, "+", j.Trace.Application)]++
		}
	}
	if want := "map[db/DB1+:3 db/DB1+shop:3 db/DB1+shop2:3 resubmit/DB1+staging:1]"; fmt.Sprint(got) != want {
		t.Errorf("got the jobs %v, want %s", got, want)
	}
}

func TestStoppedDomainsDoNotSlowOtherMail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newScheduleBench(t)
		b.Must(command.KindQueue, command.QueueChange{Key: mail.QueueApplication.Key("staging"), Suspend: true})
		b.Must(command.KindDirectory, command.Directory{
			Domains:      []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: "mx:"}},
			Applications: []directory.Application{{Name: "news", Rate: "3/1s"}},
		})
		b.costOfMessage(t) // fills the caches
		usual := b.costOfMessage(t)
		for n := range 200 {
			b.submit(1, "news", fmt.Sprint("d", n, ".test"), admintest.M1)
			b.submit(1, "staging", fmt.Sprint("d", n, ".test"), admintest.M1)
		}
		b.start(0)

		for range 5 {
			b.reads = 0
			jobs := b.start(20)
			if len(jobs) != 1 || jobs[0].Trace.Application != "news" || b.reads > 3*usual {
				t.Fatalf("got %d jobs after %d reads, want one for news after at most %d", len(jobs), b.reads, 3*usual)
			}
			b.finish(mail.Relayed, jobs...)

			if cost := b.costOfMessage(t); cost > usual || len(b.schedule.awake) > 0 {
				t.Errorf("got %d reads, and %d domains awake; want at most %d, and none", cost, len(b.schedule.awake), usual)
			}
			time.Sleep(time.Second)
		}

		v := b.View()
		defer v.Close()
		if n := len(b.schedule.brakes.beginQuery(v, admintest.M1, time.Now())); n != releaseBatch {
			t.Errorf("one delivery woke %d domains, want %d", n, releaseBatch)
		}
	})
}

func TestOutsidersDSNsWaitForEveryLane(t *testing.T) {
	b := newLaneBench(t)
	for range 5 {
		b.bounce(mail.UntrustedClient, false /* mayRelay */)
		b.submit(1, "shop", "far.test", admintest.M1)
	}
	for turn := range 10 {
		jobs := b.start(1)
		if len(jobs) != 1 || jobs[0].IsDSN != (turn >= 5) {
			t.Fatalf("turn %d went to %+v", turn, jobs)
		}
		b.finish(mail.Relayed, jobs...)
	}
}
