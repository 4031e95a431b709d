package deliver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

func wantAbout(t *testing.T, got, want time.Duration) {
	t.Helper()
	if got < want*4/5 || got > want*6/5 {
		t.Errorf("got delay %v, want about %v", got, want)
	}
}

func TestRetryDelay(t *testing.T) {
	id := mail.NewID(1e12, 5, 0)
	for _, c := range []struct {
		attempts int
		age      time.Duration
		want     time.Duration
	}{
		{0, 0, 5 * time.Second}, {1, 0, 5 * time.Second}, {2, time.Hour, 15 * time.Second}, {3, time.Hour, time.Minute},
		{4, time.Hour, 5 * time.Minute}, {5, time.Hour, 15 * time.Minute}, {1000, 47 * time.Hour, 15 * time.Minute},
		{2, 8 * time.Second, 8 * time.Second}, {9, time.Minute, time.Minute}, // capped at the message's age
	} {
		wantAbout(t, retryDelay(nil, c.attempts, c.age, id), c.want)
	}
}

func TestConfiguredRetryDelays(t *testing.T) {
	waits := []time.Duration{time.Hour, 2 * time.Minute}
	for attempts, want := range []time.Duration{time.Hour, time.Hour, 2 * time.Minute, 2 * time.Minute} {
		wantAbout(t, retryDelay(waits, attempts, 0, mail.NewID(1e12, 5, 0)), want)
	}
}

// Retries are slower after an uncertain attempt, because each one may deliver a
// duplicate.
func TestDelayAfterUncertainAttempt(t *testing.T) {
	const accepted = mail.Time(1e12)
	for _, c := range []struct {
		database string
		attempts int
		age      time.Duration
		want     time.Duration
	}{
		{"", 0, 0, 5 * time.Minute}, {"", 1, 20 * time.Minute, 20 * time.Minute}, {"", 9, 40 * time.Hour, 4 * time.Hour},
		{"DB1", 0, 0, 5 * time.Second}, {"DB1", 3, 30 * time.Minute, 30 * time.Minute},
	} {
		j := &Job{ID: mail.NewID(accepted, 5, 0), Accepted: accepted, Expires: accepted.Add(48 * time.Hour), Destination: Destination{Database: c.database}}
		now := accepted.Add(c.age)
		wantAbout(t, nextAttempt(j, Recipient{Attempts: c.attempts}, RecipientResult{Uncertain: true}, now, 0).Sub(now), c.want)
	}
}

func TestRetriesAreJittered(t *testing.T) {
	shortest, longest := time.Hour, time.Duration(0)
	for n := range 1000 {
		d := retryDelay(nil, 3, time.Hour, mail.NewID(1e12, uint64(n), 0))
		shortest, longest = min(shortest, d), max(longest, d)
	}
	if shortest > 50*time.Second || longest < 70*time.Second {
		t.Errorf("delays only range from %v to %v", shortest, longest)
	}
}

func TestMXRetriesSkipShortDelays(t *testing.T) {
	id := mail.NewID(1e12, 5, 0)
	for attempts, want := range []time.Duration{time.Minute, 5 * time.Minute, 15 * time.Minute, 15 * time.Minute} {
		wantAbout(t, mxRetryDelay(nil, attempts+1, id), want)
	}
	wantAbout(t, mxRetryDelay([]time.Duration{time.Second}, 3, id), time.Minute)
	wantAbout(t, mxRetryDelay([]time.Duration{time.Second, time.Hour}, 1, id), time.Hour)
}

// toAddress routes a job to another mail system at addr.
func toAddress(addr directory.Addr) func(*Job) {
	return func(j *Job) { j.Destination = Destination{Key: j.Destination.Key, Addr: addr} }
}

func TestOnlyOwnServersAreTriedEveryMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.deliver = func(_ context.Context, a *Attempt) []RecipientResult {
			if a.Destination.Key == "throttles" {
				return reply(a, 451, "4.7.650")
			}
			return down(a)
		}
		w.add("mailbox", 1)
		w.add("smart host", 1, toAddress("smtp://relay.example"))
		w.add("dead", 1, toAddress("mx:dead.example"))
		w.add("throttles", 1, toAddress("mx:big.example"))
		w.start(t)
		advance(27 * time.Minute)
		for key, want := range map[string][2]int{"mailbox": {24, 36}, "smart host": {24, 36}, "dead": {4, 4}, "throttles": {4, 4}} {
			if n := w.tried(key); n < want[0] || n > want[1] {
				t.Errorf("%s: %d attempts, want %d to %d", key, n, want[0], want[1])
			}
		}
	})
}
