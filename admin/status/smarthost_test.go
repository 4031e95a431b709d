package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const smartHost = "smtp://relay.test:25"

// relay is a cluster whose default route is smartHost.
type relay struct {
	*admintest.Boundary
	submitted byte
	client    mail.Client // of further submissions
}

func newRelay(t *testing.T) *relay { return newRelayInFormat(t, fsm.Format) }

func newRelayInFormat(t *testing.T, format uint64) *relay {
	r := &relay{Boundary: admintest.NewInFormat(t, format)}
	r.routeTo(smartHost)
	return r
}

func (r *relay) routeTo(hop string) {
	r.Must(command.KindDirectory, command.Directory{Domains: []api.Domain{{Name: "*", Kind: api.Relay, NextHop: directory.Addr(hop)}}})
}

func (r *relay) submission(from string) *mail.Submission {
	r.submitted++
	return &mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: r.submitted}, Size: 100, Sum: 7, NotAfter: r.Now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{ReversePath: from, Recipients: []string{"bob@far.test"}, Relay: true},
		Trace:    mail.Trace{Client: r.client},
		Primary:  admintest.M1, Holders: []mail.MemberID{admintest.M1, admintest.M2, admintest.M3},
	}
}

// send accepts a message, and reports the outcomes as consecutive attempts.
func (r *relay) send(attempts ...mail.Outcome) mail.ID {
	id := r.Must(command.KindAccept, command.Accept{Submission: *r.submission("shop@site.test")}).ID
	for _, o := range attempts {
		r.Report(id, o)
	}
	return id
}

// report applies a report about one message.
func (r *relay) report(a mail.AttemptResult) {
	r.Must(command.KindReport, command.Report{Member: admintest.M1, Reports: []mail.AttemptResult{a}})
}

// attemptDSNs reports the outcome o for each queued DSN, and returns their number.
func (r *relay) attemptDSNs(o mail.Outcome) (n int) {
	v := r.View()
	defer v.Close()
	for m := range v.Active(admintest.M1) {
		if m.HasNullSender() {
			r.Report(m.ID, o)
			n++
		}
	}
	return n
}

func relayOutcome(result mail.Result, held bool, blame mail.Blame) mail.Outcome {
	reply := mail.Reply{Code: 550, Text: "daily limit"}
	return mail.Outcome{Result: result, Held: held, Blame: blame, Queue: mail.QueueRelay.Key(smartHost), Reply: reply}
}

var (
	relayed     = relayOutcome(mail.Relayed, false, 0)
	bounced     = relayOutcome(mail.Failed, false, mail.BlameAccount)
	unknown     = relayOutcome(mail.Failed, false, 0)
	unreachable = relayOutcome(mail.Deferred, false, 0)
	held        = relayOutcome(mail.Deferred, true, mail.BlameAccount)
	heldUnclear = relayOutcome(mail.Deferred, true, mail.BlameUnclear)
	softened    = relayOutcome(mail.Deferred, false, mail.BlameAccount)
	greylisted  = relayOutcome(mail.Deferred, false, mail.BlameUnclear)
	expired     = relayOutcome(mail.Expired, false, 0)
)

func TestSmartHostThatRejectsEverything(t *testing.T) {
	type attempts = []mail.Outcome
	for name, c := range map[string]struct {
		messages   int
		attempts   attempts // for each message
		isReported bool
	}{
		"everything bounces":             {3, attempts{bounced}, true},
		"everything is held":             {3, attempts{held}, true},
		"no status codes":                {10, attempts{heldUnclear}, true},
		"two messages are retried":       {2, attempts{held, held, held}, false},
		"one is greylisted":              {1, slices.Repeat(attempts{greylisted}, 10), false},
		"held after an outage":           {3, attempts{unreachable, held}, true},
		"every sender is refused":        {3, attempts{softened}, true},
		"unknown recipients":             {20, attempts{unknown}, false},
		"possibly unknown, with retries": {9, attempts{heldUnclear, heldUnclear}, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRelay(t)
			for range c.messages {
				r.send(c.attempts...)
			}
			st := currentStatus(t, r.Boundary)
			hasReason := strings.Contains(fmt.Sprint(st.Reasons), "is rejecting all mail: 550 daily limit")
			isUnhealthy := st.Health != "healthy"
			isStopped := st.Answers.Delivered.Value != api.ValueOK
			if hasReason != c.isReported || isUnhealthy != c.isReported || isStopped != c.isReported {
				t.Errorf("got %s: %q, %+v", st.Health, st.Reasons, st.Answers.Delivered)
			}

			r.routeTo("smtp://other.test:25")
			if st := currentStatus(t, r.Boundary); st.Health != "healthy" {
				t.Errorf("with another smart host: %q", st.Reasons)
			}
			r.routeTo(smartHost)
			r.send(relayed)
			if st := currentStatus(t, r.Boundary); st.Health != "healthy" {
				t.Errorf("after a success: %q", st.Reasons)
			}
		})
	}
}

func (r *relay) isHealthy(t *testing.T) bool { return currentStatus(t, r.Boundary).Health == "healthy" }

func TestRetriesAfterASuccess(t *testing.T) {
	for _, rejection := range []mail.Outcome{held, heldUnclear, softened, greylisted} {
		for messages, wantHealthy := range map[int]bool{3: true, 9: true, 10: rejection.Blame == mail.BlameUnclear} {
			r := newRelay(t)
			var ids []mail.ID
			for range messages {
				ids = append(ids, r.send(rejection))
			}
			r.send(relayed)
			for _, id := range slices.Repeat(ids, 4) {
				r.Report(id, rejection)
			}
			if r.isHealthy(t) != wantHealthy {
				t.Errorf("%d messages retried with %+v: want healthy = %t", messages, rejection, wantHealthy)
			}
		}
	}
}

func TestPartlyAcceptedMessageIsASuccess(t *testing.T) {
	r := newRelay(t)
	s := r.submission("shop@site.test")
	s.Envelope.Recipients = []string{"a@far.test", "b@far.test", "c@far.test", "d@far.test"}
	id := r.Must(command.KindAccept, command.Accept{Submission: *s}).ID
	outcomes := []mail.Outcome{relayed, held, held, held}
	for i := range outcomes {
		outcomes[i].Recipient = i
	}
	r.report(mail.AttemptResult{ID: id, Outcomes: outcomes})
	if !r.isHealthy(t) {
		t.Error("the smart host is reported as rejecting all mail")
	}
}

func TestSuccessAtFallbackKeepsTheWarning(t *testing.T) {
	r := newRelay(t)
	for range 3 {
		r.send(held)
	}
	success := relayed
	success.ViaFallback = true
	r.send(success)
	if r.isHealthy(t) {
		t.Error("the warning has cleared")
	}
}

func TestAcceptedBouncesDoNotHideRejections(t *testing.T) {
	r := newRelay(t)
	for range 5 {
		r.report(mail.AttemptResult{ID: r.send(), Outcomes: []mail.Outcome{bounced}, Bounce: r.submission("")})
		if n := r.attemptDSNs(relayed); n != 1 {
			t.Fatalf("relayed %d bounces, want 1", n)
		}
	}
	if r.isHealthy(t) {
		t.Error("every message was rejected, but the cluster is healthy")
	}
}

func TestAcceptedDelayWarningKeepsTheWarning(t *testing.T) {
	r := newRelay(t)
	r.send(held)
	r.send(held)
	id := r.send(held)

	r.Pass(5 * time.Hour)
	r.Must(command.KindDelays, command.Delays{IDs: []mail.ID{id}})
	r.report(mail.AttemptResult{ID: id, StatusDSN: r.submission(""), Notified: []mail.DSNEvent{{Event: mail.NotifyDelay}}})
	if n := r.attemptDSNs(relayed); n != 1 {
		t.Fatalf("relayed %d delay warnings, want 1", n)
	}
	if st := currentStatus(t, r.Boundary); !strings.Contains(fmt.Sprint(st.Reasons), "is rejecting all mail") {
		t.Errorf("all mail is still held, but got %q", st.Reasons)
	}
}

func TestUnreachableSmartHostAffectsDeliveryAnswer(t *testing.T) {
	r, failing := newRelay(t), working(1)
	failing.Unusable = []api.UnusableDestination{{Name: smartHost, Queue: held.Queue, Since: admintest.Start.Add(-time.Hour)}}
	r.Reported = byMember{2: failing}
	if got := currentStatus(t, r.Boundary).Answers.Delivered; got.Value != api.ValueWarn || !strings.Contains(got.Text, smartHost) {
		t.Errorf("got %+v", got)
	}
}

func TestRejectedMailOutranksAFailedMember(t *testing.T) {
	r := newRelay(t)
	for range 3 {
		r.send(held)
	}
	r.Fail(admintest.M3)
	if got := currentStatus(t, r.Boundary).Headline.Text; !strings.Contains(got, "is rejecting all mail") {
		t.Errorf("got the headline %q", got)
	}
}

func TestHeldMailIsANote(t *testing.T) {
	r := newRelay(t)
	id := r.send(held, unreachable)
	st := currentStatus(t, r.Boundary)
	for _, want := range []string{"1 message is held", "550 daily limit", id.Time().Add(48 * time.Hour).String(), "queue retry"} {
		if st.Health != "healthy" || !strings.Contains(fmt.Sprint(st.Warnings), want) {
			t.Errorf("got %s: %q, want a note with %q", st.Health, st.Warnings, want)
		}
	}

	r.Report(id, relayed)
	if st := currentStatus(t, r.Boundary); len(st.Warnings) > 0 {
		t.Errorf("after delivery: %q", st.Warnings)
	}
}

func TestUnreturnedMailIsReportedUntilConfirmed(t *testing.T) {
	noReply := unknown
	noReply.RejectsAddress = true
	for name, c := range map[string]struct {
		first, bounce mail.Outcome // bounce is zero if there's none
		isOutsider    bool
		isReported    [2]bool // in formats 1 and 2
	}{
		"the bounce is rejected":   {held, unknown, false, [2]bool{true, true}},
		"the bounce expires":       {held, expired, false, [2]bool{true, true}},
		"the bounce arrives":       {held, relayed, false, [2]bool{false, false}},
		"the mail was not held":    {unreachable, unknown, false, [2]bool{false, true}},
		"the sender wants none":    {held, mail.Outcome{}, false, [2]bool{true, false}},
		"the sender has no inbox":  {held, noReply, false, [2]bool{true, false}},
		"the sender is a stranger": {held, expired, true, [2]bool{true, false}},
	} {
		for i, isReported := range c.isReported {
			t.Run(fmt.Sprintf("%s/format %d", name, i+1), func(t *testing.T) {
				r := newRelayInFormat(t, uint64(i+1))
				if c.isOutsider {
					r.client = mail.Client{Kind: mail.UntrustedClient, Name: "192.0.2.0/24"}
				}
				report := mail.AttemptResult{ID: r.send(c.first), Outcomes: []mail.Outcome{expired}}
				if c.bounce.Result != 0 {
					report.Bounce = r.submission("")
				}
				r.report(report)
				r.attemptDSNs(c.bounce)

				r.send(relayed)
				st := currentStatus(t, r.Boundary)
				if strings.Contains(fmt.Sprint(st.Reasons), "were not notified: 1 recipient") != isReported {
					t.Errorf("got %q", st.Reasons)
				}
				r.Must(command.KindRollback, command.Rollback{By: "op"})
				if st := currentStatus(t, r.Boundary); st.Health != "healthy" {
					t.Errorf("after confirming: %q", st.Reasons)
				}
			})
		}
	}
}

func TestUnreturnedMailIsReportedAcrossRestarts(t *testing.T) {
	r := newRelay(t)
	id := r.send(held)
	r.Restart()
	r.report(mail.AttemptResult{ID: id, Outcomes: []mail.Outcome{expired}, Bounce: r.submission("")})
	r.Restart()
	r.attemptDSNs(unknown)
	r.Restart()
	if st := currentStatus(t, r.Boundary); !strings.Contains(fmt.Sprint(st.Reasons), "were not notified: 1 recipient") {
		t.Fatalf("got %q", st.Reasons)
	}

	r.Must(command.KindRollback, command.Rollback{By: "op"})
	r.Restart()
	if !r.isHealthy(t) {
		t.Error("the warning came back after it was dismissed")
	}
}

func TestUnreturnedMailIsNotKeptInFormat1(t *testing.T) {
	r := newRelayInFormat(t, 1)
	r.Must(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "1h"}})
	id := r.send(held, expired)
	for _, shadow := range []mail.MemberID{admintest.M2, admintest.M3} {
		r.Must(command.KindDiscard, command.Discard{Member: shadow, IDs: []mail.ID{id}})
	}
	r.Pass(time.Hour + time.Minute)
	r.Must(command.KindExpire, command.Limit{Rows: 100})

	v := r.View()
	defer v.Close()
	if _, exists := v.Message(id); exists {
		t.Error("the message has outlived its hold time")
	}
	if st := currentStatus(t, r.Boundary); !strings.Contains(fmt.Sprint(st), "content is only kept for 1h after it expired") {
		t.Errorf("got %+v", st)
	}
}
