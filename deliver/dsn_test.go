package deliver

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/deliver/dsn"
	"mailraft/internal/mail"
)

// addPendingDSNs queues a message with one pending DSN of each kind.
func addPendingDSNs(w *world, change ...func(*Job)) {
	w.add(string(mail.DSNQueue), 0, append(change, func(j *Job) {
		j.Destination = Destination{Key: mail.DSNQueue}
		j.EnvelopeID = "QQ1"
		j.PendingDSNs = []PendingDSN{
			{Index: 0, Address: "a@example.test", DSN: mail.DSNParams{Notify: mail.NotifySuccess, ORCPT: "rfc822;A@example.org"},
				Event: mail.NotifySuccess,
				Reply: mail.Reply{Code: 250, Enhanced: "2.1.5", Text: "saved"}, Remote: "mbox", LastAttempt: now()},
			{Index: 3, Address: "b@elsewhere.test", Event: mail.NotifySuccess, Relayed: true},
			{Index: 1, Address: "c@example.test", Event: mail.NotifyDelay},
			{Index: 0, Address: "g@example.test"},
		}
	})...)
}

func TestPendingDSNsAreSentInOneMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.start(t)
		addPendingDSNs(w)
		advance(time.Second)
		if w.waiting(string(mail.DSNQueue)) != 0 {
			t.Error("the DSNs are still pending")
		}
		if len(w.texts) != 1 || len(w.reports) != 1 {
			t.Fatalf("%d DSNs, %d reports, want one of each", len(w.texts), len(w.reports))
		}
		r := w.reports[0]
		if len(r.Notified) != 4 {
			t.Errorf("reported events %+v, want 4", r.Notified)
		}
		if r.StatusDSN == nil {
			t.Fatal("the report has no DSN")
		}
		if e := r.StatusDSN.Envelope; e.ReversePath != "" || e.Recipients[0] != "sender@example.org" {
			t.Errorf("envelope %+v", e)
		}
		for _, want := range []string{
			"Original-Envelope-Id: QQ1",
			"Original-Recipient: rfc822; A@example.org\r\nFinal-Recipient: rfc822; a@example.test\r\nAction: delivered\r\nStatus: 2.1.5",
			"Final-Recipient: rfc822; b@elsewhere.test\r\nAction: relayed",
			"Final-Recipient: rfc822; c@example.test\r\nAction: delayed",
			"Final-Recipient: rfc822; g@example.test\r\nAction: expanded",
		} {
			if !strings.Contains(w.texts[0], want) {
				t.Errorf("missing %q in %s", want, w.texts[0])
			}
		}
	})
}

func TestDeliveriesDoNotWaitForDSNs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.upload = errors.New("no majority")
		w.start(t)
		for range 5 {
			addPendingDSNs(w)
		}
		w.add("DB1", 1)
		advance(10 * time.Second)
		if n := w.waiting("DB1"); n != 0 {
			t.Error("the message was not delivered")
		}
		if n := w.waiting(string(mail.DSNQueue)); n != 5 {
			t.Errorf("%d messages have pending DSNs, want 5", n)
		}
		w.set(func() { w.upload = nil })
		advance(2 * time.Minute)
		if n := w.waiting(string(mail.DSNQueue)); n != 0 {
			t.Errorf("%d messages still have pending DSNs after storage recovered", n)
		}
		if len(w.texts) != 5 {
			t.Errorf("%d DSNs, want 5", len(w.texts))
		}
	})
}

// The report is accepted but has no effect on the state.
func TestDSNThatStaysPendingIsRarelyRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deaf = true
		w.start(t)
		addPendingDSNs(w)
		advance(10 * time.Minute)
		if n := len(w.texts); n < 2 || n > 20 {
			t.Errorf("%d DSNs in ten minutes", n)
		}
	})
}

func TestDSNsForInvalidSenderAreDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.start(t)
		addPendingDSNs(w, func(j *Job) { j.ReversePath = "a b@x" })
		advance(time.Second)
		if len(w.texts) != 0 {
			t.Errorf("got DSNs %q", w.texts)
		}
		if len(w.reports) != 1 || w.reports[0].StatusDSN != nil || len(w.reports[0].Notified) != 4 {
			t.Errorf("got reports %+v, want one that finishes the 4 events without a DSN", w.reports)
		}
	})
}

// The server rejects the first recipient and accepts the second.
func TestBounce(t *testing.T) {
	noSuchUser := mail.Reply{Code: 550, Enhanced: "5.1.1", Text: "no such user"}
	for name, c := range map[string]struct {
		change  func(*Job)
		notices int
		failed  int
		tried   int
	}{
		"refused recipient":    {func(*Job) {}, 1, 1, 1},
		"message is a notice":  {func(j *Job) { j.NullSender = true }, 0, 1, 1},
		"null reverse-path":    {func(j *Job) { j.ReversePath = "" }, 0, 1, 1},
		"invalid reverse-path": {func(j *Job) { j.ReversePath = "x y> @z" }, 0, 1, 1},
		"resubmission":         {func(j *Job) { j.SuppressDSN = true }, 0, 1, 1},
		"NOTIFY=NEVER":         {func(j *Job) { j.Recipients[0].DSN.Notify = mail.NotifyNever }, 0, 1, 1},
		"recipients without a hop": {func(j *Job) {
			j.Destination = Destination{Key: "none"}
			j.Recipients[0].Rejection, j.Recipients[1].Rejection = noSuchUser, noSuchUser
		}, 1, 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
					answers := reply(a, 250, "2.0.0")
					answers[0].Reply = noSuchUser
					return answers
				}
				w.add("db", 2, c.change)
				w.start(t)
				advance(time.Second)
				if n := w.results()[mail.Failed]; n != c.failed {
					t.Errorf("%d failed recipients, want %d", n, c.failed)
				}
				if n := w.tried("db"); n != c.tried {
					t.Errorf("%d attempts, want %d", n, c.tried)
				}
				if len(w.texts) != c.notices {
					t.Fatalf("%d DSNs, want %d", len(w.texts), c.notices)
				}
				if c.notices > 0 {
					wantBounce(t, w)
				}
			})
		})
	}
}

func wantBounce(t *testing.T, w *world) {
	t.Helper()
	s := w.reports[0].Bounce
	if s == nil {
		t.Fatal("the failure report has no DSN")
	}
	if s.Envelope.ReversePath != "" || s.Envelope.Recipients[0] != "sender@example.org" {
		t.Errorf("envelope %+v", s.Envelope)
	}
	if s.Primary != 7 || len(s.Holders) != 2 {
		t.Errorf("primary server %v, holders %v", s.Primary, s.Holders)
	}
	for _, want := range []string{"Status: 5.1.1", s.Fields.MessageID} {
		if !strings.Contains(w.texts[0], want) {
			t.Errorf("missing %q in %s", want, w.texts[0])
		}
	}
}

func TestRecipientDoesNotFailBeforeBounceIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.upload = errors.New("no quorum")
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult { return reply(a, 550, "5.1.1") }
		w.add("db", 1)
		w.start(t)
		advance(30 * time.Second)
		if r := w.results(); r[mail.Failed] != 0 || r[mail.Deferred] < 2 {
			t.Errorf("results %v, want several deferrals", r)
		}
		w.set(func() { w.upload = nil })
		advance(5 * time.Minute)
		if n := w.results()[mail.Failed]; n != 1 {
			t.Errorf("got %d failed recipients after DSN storage recovered", n)
		}
		if len(w.texts) != 1 {
			t.Errorf("%d DSNs, want 1", len(w.texts))
		}
	})
}

// The recipient has no destination, and the first attempt to store the bounce
// fails. The state then only has the deferral's reply, but the bounce must
// still give the original reason.
func TestDelayedBounceHasOriginalReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.upload = errors.New("no quorum")
		j := w.add("fail", 1, func(j *Job) {
			j.Destination, j.Recipients[0].Rejection = Destination{Key: "fail"}, *mail.Replyf(550, "5.1.1", "no such mailbox")
		})
		w.start(t)
		advance(30 * time.Second)
		w.set(func() {
			if n := len(w.reports); n == 0 || w.reports[n-1].Outcomes[0].Result != mail.Deferred {
				t.Errorf("reports %+v, want a deferral", w.reports)
			} else {
				j.Recipients[0].Rejection = w.reports[n-1].Outcomes[0].Reply
			}
			w.upload = nil
		})
		advance(5 * time.Minute)
		if len(w.texts) != 1 || !strings.Contains(w.texts[0], "no such mailbox") {
			t.Errorf("got DSNs %q", w.texts)
		}
	})
}

// A forged message with many recipients must not trigger a flood of bounces.
func TestFailuresInOneAttemptShareABounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
			if len(a.Recipients) > maxLMTPRecipients {
				t.Errorf("an attempt has %d recipients, want at most %d", len(a.Recipients), maxLMTPRecipients)
			}
			return reply(a, 550, "5.1.1")
		}
		w.add("DB1", 1000)
		d := w.start(t)
		advance(time.Minute)
		if n := w.results()[mail.Failed]; n != 1000 || len(w.texts) != 1 {
			t.Errorf("%d recipients failed, and %d DSNs were sent; want 1000 and 1", n, len(w.texts))
		}
		if s := d.status(); s.Open != 0 || s.Running != 0 {
			t.Errorf("%d recipients and %d deliveries are still in flight", s.Open, s.Running)
		}
	})
}

func TestExpiredRecipientsShareABounce(t *testing.T) {
	for _, isDown := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
				return uniformResults(&a.Job, RecipientResult{Reply: mail.Reply{Code: 451}, Down: isDown})
			}
			w.add("DB1", 1000, func(j *Job) { j.Expires = j.Accepted })
			w.start(t)
			advance(time.Minute)
			if n := w.results()[mail.Expired]; n != 1000 || len(w.texts) != 1 {
				t.Errorf("down %t: %d recipients expired, and %d DSNs were sent; want 1000 and 1", isDown, n, len(w.texts))
			}
		})
	}
}

func TestDSNOnlyListsAddressesUsedBySender(t *testing.T) {
	j := &Job{Recipients: []Recipient{
		{Index: 0, Address: "ann@secret.test", Original: "team@example.test"},
		{Index: 1, Address: "bob@secret.test", Original: "team@example.test"},
		{Index: 2, Address: "eve@secret.test", Original: "alias@example.test"},
		{Index: 3, Address: "joe@example.test", Original: "Joe@example.test"},
	}}
	var outcomes []mail.Outcome
	for i, r := range j.Recipients {
		outcomes = append(outcomes, mail.Outcome{Recipient: i, Result: mail.Failed, Remote: "mbox.secret.test",
			Reply: *mail.Replyf(550, "5.1.1", "no user %s", r.Address)})
	}
	n := dsn.Notification{Host: "m1.example.test", To: "sender@example.org", Recipients: failedRecipients(j, outcomes, now())}
	var text strings.Builder
	if _, err := n.Write(&text); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(text.String(), "@secret.test") {
		t.Errorf("the DSN reveals a mailbox behind a group or an alias:\n%s", text.String())
	}
	for _, want := range []string{"rfc822; team@example.test", "rfc822; alias@example.test", "Status: 5.1.1", "no user joe@example.test"} {
		if strings.Count(text.String(), want) == 0 {
			t.Errorf("missing %q in\n%s", want, text.String())
		}
	}
	if len(n.Recipients) != 3 {
		t.Errorf("%d recipients, want the group once, the alias, and joe", len(n.Recipients))
	}
}
