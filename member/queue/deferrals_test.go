package queue

import (
	"errors"
	"testing"
	"time"

	"mailraft/internal/mail/reply"
)

func TestDeferralsAreReportedWhileMostMailIsDeferred(t *testing.T) {
	var r acceptStats
	start := time.Unix(1_000_000, 0)
	temporary, permanent := reply.NoShadow.Reply(), reply.MessageWithoutRecipients.Reply()
	most := "most messages in the last minute were deferred: " + temporary.Error()
	for _, step := range []struct {
		name  string
		after time.Duration
		err   error
		want  string
	}{
		{"accepted", 0, nil, ""},
		{"refused because of the message", time.Second, permanent, ""},
		{"refused as often as accepted", 2 * time.Second, temporary, ""},
		{"refused more often", 3 * time.Second, temporary, most},
		{"accepted again", 4 * time.Second, nil, ""},
		{"refused again", 50 * time.Second, temporary, most},
		{"accepted a minute after the last refusal", 2 * time.Minute, nil, ""},
	} {
		r.add(start.Add(step.after), step.err)
		if got, refusesAll := r.diagnose(start.Add(step.after)); got != step.want || refusesAll {
			t.Errorf("%s: got %q (defers all: %v), want %q", step.name, got, refusesAll, step.want)
		}
	}
}

func TestEarlierSuccessDoesNotHideFailure(t *testing.T) {
	var r acceptStats
	now := time.Unix(1_000_000, 0)
	expect := func(when string, want bool) {
		t.Helper()
		if reason, refusesAll := r.diagnose(now); refusesAll != want {
			t.Errorf("%s: defers all = %v, want the opposite; reason %q", when, refusesAll, reason)
		}
	}
	for range 100 {
		r.add(now, nil)
	}
	now = now.Add(bucketDuration)
	done := r.beginCommitWait(now)
	expect("a client begins to wait after a pause", false)
	now = now.Add(bucketDuration)
	expect("the client waits for long", true)
	r.add(now, reply.CommitTimeout.Reply())
	done()
	expect("the client was refused", true)
	r.add(now, nil)
	expect("a message was accepted", false)
}

// Monitoring only polls every few minutes, so deferrals must still count after
// the clients have given up.
func TestConsecutiveDeferralsCountAsFailure(t *testing.T) {
	var r acceptStats
	now := time.Unix(1000, 0)
	for range maxConsecutiveDeferrals {
		r.add(now, errors.New("no space left on device"))
	}
	if _, refusesAll := r.diagnose(now.Add(3 * bucketDuration)); !refusesAll {
		t.Error("member isn't reported as deferring all mail")
	}
	r.add(now, nil)
	if _, refusesAll := r.diagnose(now); refusesAll {
		t.Error("member is still reported as deferring all mail after accepting a message")
	}
}
