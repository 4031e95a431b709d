package fsm

import (
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const webhookQueue = "relay/webhook:shop"

// newEventMachine returns a cluster whose mail expires after an hour, with a failure
// event followed by the given number of updates. No webhook ever gets them.
func newEventMachine(t *testing.T, updates byte) (m *machine, events []mail.ID) {
	m = newMachine(t)
	m.boundary()
	m.must(command.KindConfigure, command.Configure{
		Set: map[string]string{"message-expiration-timeout": "1h", "delay-notification-timeout": "30m"}})
	for n := range 1 + updates {
		origin := m.must(command.KindAccept, command.Accept{Submission: m.submission(2*n+1, m1, m1, m2, m3)}).ID
		m.must(command.KindReport, reportOf(m1, origin))

		s := m.submission(2*n+2, m1, m1, m2, m3)
		s.Envelope = mail.Envelope{Recipients: []string{"shop@example.test"}, Webhook: "shop", IsUpdate: n > 0}
		events = append(events, m.must(command.KindAccept, command.Accept{Submission: s, Origin: origin}).ID)
	}
	return m, events
}

// wantEventsAfter lets d pass, expires mail as the leader would, and checks how many events are left.
func (m *machine) wantEventsAfter(d time.Duration, events []mail.ID, want int) {
	m.t.Helper()
	m.now = m.now.Add(d)
	m.must(command.KindTick, command.Tick{})
	for range len(events) {
		v := m.f.View()
		isDue := safetynet.Expirable(v.Tables, m.now)
		v.Close()
		if !isDue || !m.must(command.KindExpire, command.Limit{Rows: 3}).More {
			break
		}
	}
	m.check()

	queued := 0
	for _, id := range events {
		if r := m.row(id).Recipients[0]; r.State == tables.Pending && r.Destination() == webhookQueue {
			queued++
		}
	}
	if queued != want || !m.row(events[0]).Active() {
		m.t.Errorf("after another %s: %d events are queued for the webhook, want %d, including the failure", d, queued, want)
	}
}

func TestOnlyUpdatesExpire(t *testing.T) {
	m, events := newEventMachine(t, 10)
	m.wantEventsAfter(59*time.Minute, events, 11)
	m.wantEventsAfter(2*time.Minute, events, 1)
	m.wantEventsAfter(3*time.Hour, events, 1)
}

func TestSuspendedUpdatesDoNotExpire(t *testing.T) {
	for _, key := range []mail.QueueKey{webhookQueue, mail.EveryQueue} {
		m, events := newEventMachine(t, 4)
		m.must(command.KindMessage, command.MessageChange{Op: "suspend", IDs: events[1:2]})
		m.must(command.KindQueue, command.QueueChange{Key: key, Suspend: true})
		m.wantEventsAfter(61*time.Minute, events, 5)

		m.now = m.now.Add(50 * time.Minute)
		m.must(command.KindQueue, command.QueueChange{Key: key})
		m.wantEventsAfter(30*time.Minute, events, 5) // the usual grace period
		m.wantEventsAfter(61*time.Minute, events, 2)
	}
}

func TestEventsNeverBecomeMail(t *testing.T) {
	m, events := newEventMachine(t, 1)
	m.must(command.KindDirectory, command.Directory{
		Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: "smtp://a:25"}}})
	m.must(command.KindReroute, command.Reroute{IDs: events})
	m.must(command.KindConfigure, command.Configure{Set: map[string]string{"notification-next-hop": "smtp://b:25"}})
	m.must(command.KindReroute, command.Reroute{IDs: events})
	m.do(command.KindMessage, command.MessageChange{Op: "redirect", IDs: events, To: "bob@example.test"})
	m.do(command.KindMessage, command.MessageChange{Op: "redirect", IDs: events, Database: "DB1"})
	m.wantEventsAfter(0, events, 2)
}

func TestEventsCauseNoQueuePressure(t *testing.T) {
	m, events := newEventMachine(t, 4)
	m.must(command.KindMessage, command.MessageChange{Op: "suspend", IDs: events[:2]})
	for n := range byte(2) {
		m.must(command.KindAccept, command.Accept{Submission: m.submission(100+n, m2, m1, m2, m3)})
	}

	for _, step := range []command.Kind{command.KindMemberDown, command.KindTakeover} {
		m.must(step, command.MemberChange{Member: m1})
		v := m.f.View()
		if all, limited := v.CountActiveMail(100), v.CountActiveMail(1); all != 2 || limited != 1 {
			t.Errorf("after command %d: counted %d, and %d with a limit of 1, want 2 and 1", step, all, limited)
		}
		v.Close()
	}
}
