package deliver

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func TestSmartHostRejections(t *testing.T) {
	blocked := Job{ToSmartHost: true, IsOwn: true, BounceIsBlocked: true}
	holding := Job{ToSmartHost: true, IsOwn: true, RetryRejected: true}
	outsider := Job{ToSmartHost: true, BounceIsBlocked: true}
	with := func(j Job, o Outlook) Job { j.Outlook = o; return j }
	for name, c := range map[string]struct {
		job       Job
		code      int
		status    string
		ofMessage bool
		held      bool
		blame     mail.Blame
	}{
		"daily limit":                {blocked, 550, "5.4.5", false, true, mail.BlameAccount},
		"recipient limit":            {blocked, 550, "5.1.90", false, true, mail.BlameAccount},
		"unverified sender":          {blocked, 554, "", true, true, mail.BlameAccount},
		"no status at RCPT":          {blocked, 550, "", false, true, mail.BlameUnclear},
		"the same while mail leaves": {with(blocked, Outlook{HasWorked: true}), 550, "", false, false, mail.BlameUnclear},
		"the same with the setting":  {with(holding, Outlook{HasWorked: true}), 550, "", false, true, mail.BlameUnclear},
		"full mailbox":               {blocked, 552, "5.2.2", false, true, 0},
		"our own mailbox is full":    {blocked, 554, "5.2.2", true, true, mail.BlameAccount},
		"unknown recipient":          {holding, 550, "5.1.1", false, false, 0},
		"reserved domain":            {holding, 501, "5.1.5", false, false, 0},
		"too large":                  {holding, 552, "5.3.4", true, false, 0},
		"too large, without status":  {holding, 552, "", true, false, 0},
		"a limit with code 552":      {holding, 552, "", false, true, mail.BlameUnclear},
		"forbidden attachment":       {blocked, 552, "5.7.0", true, false, mail.BlameAccount},
		"our bounce is too large":    {Job{ToSmartHost: true, IsOwn: true, IsDSN: true, NullSender: true}, 552, "", true, true, 0},
		"forwarded, and refused":     {outsider, 554, "5.2.0", true, false, mail.BlameAccount},
		"malformed":                  {holding, 550, "5.6.11", true, false, 0},
		"null sender":                {Job{ToSmartHost: true, RetryRejected: true, NullSender: true}, 550, "", true, false, 0},
		"the bounce has a way out":   {Job{ToSmartHost: true, IsOwn: true}, 550, "5.4.5", true, false, mail.BlameAccount},
		"spam for an own site":       {Job{BounceIsBlocked: true}, 550, "5.7.1", true, false, 0},
		"forwarded spam":             {outsider, 550, "5.7.1", true, false, 0},
		"forwarded at a daily limit": {outsider, 550, "5.4.5", true, true, mail.BlameAccount},
		"forwarded while blocked":    {with(outsider, Outlook{RejectsAll: true}), 550, "5.7.1", true, true, 0},
	} {
		j, start := c.job, now()
		j.Accepted, j.Expires = start, start.Add(time.Hour)
		j.Recipients = []Recipient{{IsFirst: true, Held: true}}
		r := mail.Reply{Code: c.code, Enhanced: c.status}
		results := []RecipientResult{{Reply: r, Rejection: r, Remote: "relay.test", RejectsMessage: c.ofMessage, AfterContent: c.ofMessage}}
		holdRejected(&j, results)

		o := outcomeOf(&j, j.Recipients[0], results[0], start, 0)
		if o.Held != c.held || (o.Result == mail.Deferred) != c.held || o.Blame != c.blame {
			t.Errorf("%s: got %+v", name, o)
		}
		if c.held && (o.Next.Sub(start) < 5*time.Minute || outcomeOf(&j, Recipient{}, results[0], j.Expires, 0).Result != mail.Expired) {
			t.Errorf("%s: is retried too soon, or never expires: %+v", name, o)
		}
	}
}

func TestWhichMailOutlastsItsExpiry(t *testing.T) {
	toHop := Job{BounceIsBlocked: true}
	toDatabase := Job{BounceIsBlocked: true, Destination: Destination{Database: "DB1"}}
	with := func(j Job, o Outlook) Job { j.Outlook = o; return j }
	deferral := func(status string) RecipientResult {
		return RecipientResult{Reply: mail.Reply{Code: 451, Enhanced: status}, Remote: "server.test"}
	}
	doubted := deferral("4.1.1")
	doubted.RejectionDoubt.Since = 1
	unreached := RecipientResult{Reply: mail.Reply{Code: 451}, Down: true}

	for name, c := range map[string]struct {
		job    Job
		result RecipientResult
		want   bool
	}{
		"the server is down":             {toDatabase, unreached, true},
		"but the bounce has a way out":   {Job{Outlook: Outlook{IsStalled: true}}, unreached, false},
		"a database defers everything":   {toDatabase, deferral("4.3.0"), true},
		"a database has lost its users":  {toDatabase, doubted, true},
		"a database takes other mail":    {with(toDatabase, Outlook{HasWorked: true}), deferral("4.3.0"), false},
		"a mailbox is full":              {toDatabase, deferral("4.2.2"), false},
		"a next hop defers one message":  {toHop, deferral("4.3.0"), false},
		"a next hop defers all messages": {with(toHop, Outlook{IsStalled: true}), deferral("4.2.2"), true},
	} {
		if got := outlastsExpiry(&c.job, []RecipientResult{c.result}); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestConnectionLimitAfterTheMessageLowersConcurrency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 3
		var started, running, refused atomic.Int32
		w := newWorld()
		w.deliver = func(context.Context, *Attempt) []RecipientResult {
			// Stagger the deliveries, or the result would depend on the order in
			// which goroutines that wake up together are scheduled.
			time.Sleep(time.Duration(started.Add(1)) * time.Microsecond)
			reply := mail.Reply{Code: 250}
			if running.Add(1) > limit {
				refused.Add(1)
				reply = mail.Reply{Code: 432, Enhanced: "4.3.2"}
			}
			defer running.Add(-1)
			time.Sleep(time.Second)
			return []RecipientResult{{Reply: reply, Remote: "relay.test"}}
		}
		w.start(t)
		for range 60 {
			w.add("relay", 1, toAddress("smtp://relay.test:25"))
		}
		advance(time.Minute)

		if got := w.results(); got[mail.Relayed] != 60 || refused.Load() > 2*limit {
			t.Errorf("got %v and %d refusals", got, refused.Load())
		}
	})
}

func TestRefusalsNeitherOpenTheCircuitNorRaiseConcurrency(t *testing.T) {
	for _, r := range []mail.Reply{{Code: 454}, {Code: 550, Enhanced: "5.4.5"}} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			w.deliver = func(context.Context, *Attempt) []RecipientResult {
				return []RecipientResult{{Reply: r, Rejection: r, Remote: "relay.test"}}
			}
			d := w.start(t)
			for range 30 {
				w.add("relay", 1, toAddress("smtp://relay.test:25"), func(j *Job) { j.RetryRejected = true })
			}
			advance(time.Second)

			if got := w.results(); got[mail.Deferred] != 30 {
				t.Errorf("%d: got %v, want 30 deferrals", r.Code, got)
			}
			d.mu.Lock()
			defer d.mu.Unlock()
			if c := d.circuits["relay"]; c.isOpen() || c.concurrency != 1 {
				t.Errorf("%d: got %+v", r.Code, c)
			}
		})
	}
}
