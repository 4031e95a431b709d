package deliver

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func withWebhook(j *Job) { j.Application = directory.Application{Name: "shop", Webhook: "events"} }

func TestFailureBecomesAnEvent(t *testing.T) {
	const failed = `"action":"failed","status":"5.1.1","reply":"550 5.1.1 `
	original := mail.NewID(1e12, 77, 0)
	for name, c := range map[string]struct {
		change func(*Job)
		want   string // part of the event, or "" if there is none
	}{
		"whole": {func(j *Job) { j.Origin, j.Recipients = original, j.Recipients[:1] },
			`{"type":"message.failed","timestamp":"2000-01-01T00:00:00.000Z","data":{"id":"` + original.String() + `",` +
				`"application":"shop","message_id":"<1@example.org>","envelope_id":"","sender":"sender@example.org",` +
				`"recipients":[{"address":"r0@example.test",` + failed + `no r0","server":"mx"}]}}`},
		"group": {func(j *Job) { j.Recipients[0].Original, j.Recipients[1].Original = "g@example.test", "g@example.test" },
			`[{"address":"g@example.test",` + failed + `for details, contact the postmaster and include the queue ID","server":""}]`},
		"not UTF-8":    {func(j *Job) { j.Fields.MessageID = "<\xe4\"\x00>" }, `\"\u0000>"`},
		"one opts out": {func(j *Job) { j.Recipients[0].DSN.Notify = mail.NotifyNever }, `[{"address":"r1@`},
		"NOTIFY=NEVER": {func(j *Job) { j.Recipients[0].DSN.Notify, j.Recipients = mail.NotifyNever, j.Recipients[:1] }, ""},
		"null sender":  {func(j *Job) { j.ReversePath, j.NullSender = "", true }, ""},
		"resubmission": {func(j *Job) { j.SuppressDSN = true }, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
				return uniformResults(&a.Job, RecipientResult{Reply: *mail.Replyf(550, "5.1.1", "no r0"), Remote: "mx"})
			}
			w.add("far.test", 2, toDomain, withWebhook, c.change)
			w.start(t)
			advance(time.Second)

			got, event := strings.Join(w.texts, ""), w.reports[0].Bounce
			if !strings.Contains(got, c.want) || (event == nil) != (c.want == "") || w.waiting("far.test") != 0 {
				t.Errorf("%s: got %s, want %s", name, got, c.want)
			}
			if event != nil && (event.Envelope.Webhook != "events" || event.Envelope.IsUpdate) {
				t.Errorf("%s: got envelope %+v", name, event.Envelope)
			}
		})
	}
}

func TestOtherDSNsBecomeAnUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		addPendingDSNs(w, withWebhook)
		w.start(t)
		advance(time.Second)

		if e := w.reports[0].StatusDSN.Envelope; e.Webhook != "events" || !e.IsUpdate {
			t.Errorf("got envelope %+v", e)
		}
		for _, want := range []string{
			`"type":"message.updated"`, `"envelope_id":"QQ1"`,
			`"a@example.test","action":"delivered","status":"2.1.5","reply":"","server":""`,
			`"b@elsewhere.test","action":"relayed","status":"2.0.0"`,
			`"c@example.test","action":"delayed","status":"4.0.0"`,
			`"g@example.test","action":"expanded","status":"2.0.0"`,
		} {
			if !strings.Contains(w.texts[0], want) {
				t.Errorf("missing %s in %s", want, w.texts[0])
			}
		}
	})
}

func TestHangingWebhooksTakeNoSlotsFromMail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = stallAfterDot
		for n := range 200 {
			w.add(fmt.Sprint("tarpit", n), 1, bounce, toAddress(directory.WebhookNamed(fmt.Sprint(n))))
		}
		c := w.config()
		c.Transports[directory.Webhook] = w
		d := Start(c)
		defer d.Stop(t.Context())
		advance(time.Minute)
		wantTried(t, w, "tarpit0", 1)

		w.add("db", 1)
		w.add("mail.test", 1, toDomain)
		w.add("bounce.test", 1, toDomain, bounce)
		advance(100 * time.Millisecond)
		if got := w.results(); got[mail.Delivered] != 1 || got[mail.Relayed] != 2 {
			t.Errorf("got results %v, want 1 delivered and 2 relayed", got)
		}
	})
}

func TestPostponedMailDoesNotExpire(t *testing.T) {
	postponed := RecipientResult{Reply: *mail.Replyf(451, "4.3.5", "cannot sign"), Postponed: true}
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult { return uniformResults(&a.Job, postponed) }
		w.add("far.test", 1, toDomain, func(j *Job) { j.Expires = now() })
		w.start(t)
		advance(time.Hour)
		if got := w.results(); len(got) != 1 || got[mail.Deferred] < 2 || got[mail.Deferred] > 60 {
			t.Errorf("got results %v, want a few deferrals", got)
		}
	})
}
