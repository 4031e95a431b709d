package soak

import (
	"errors"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/ledger"
	"mailraft/lab/internal/build"
	"mailraft/lab/internal/provider"
)

// A provider that drops accepted mail looks the same as a relay that loses it.
func TestRoundFindsLostMail(t *testing.T) {
	dir := t.TempDir()
	exe := filepath.Join(dir, "mailraft")
	if err := build.Mailraft(exe); err != nil {
		t.Fatal(err)
	}
	r, err := startRelay(t.Context(), exe, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.stop()

	dropped := 0
	drop := fault{inject: func(r *relay, _ func()) error {
		for end := time.Now().Add(time.Minute); dropped == 0 && time.Now().Before(end); time.Sleep(providerDelay) {
			dropped = len(r.provider.TakeDeliveries())
		}
		return nil
	}}
	got, err := r.runRound(t.Context(), drop, 5*time.Second)
	if !errors.Is(err, errLost) || got.lost != dropped {
		t.Errorf("after dropping %d messages: %v, error %v", dropped, got, err)
	}
	if errors.Is(err, errUnsigned) || errors.Is(err, errNoEvent) {
		t.Errorf("the mail that wasn't dropped: %v", err)
	}
}

func TestAuditNeedsSignaturesAndEvents(t *testing.T) {
	received := []provider.Delivery{{From: webhookSender, Text: ledger.Marker + ": 1\r\n\r\nbody\r\n"}}
	if err := auditSignatures(received, ""); !errors.Is(err, errUnsigned) {
		t.Errorf("unsigned mail: %v", err)
	}

	r := newReceiver()
	unsigned := strings.NewReader(`{"data": {"message_id": "<1@ledger.invalid>"}}`)
	r.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/", unsigned))
	if err := r.audit(received); !errors.Is(err, errNoEvent) {
		t.Errorf("an unsigned event: %v", err)
	}
}

func TestAudit(t *testing.T) {
	const text = ledger.Marker + ": 1\r\n\r\nbody\r\n"
	_, sum := ledger.Fingerprint([]byte(text))
	for _, c := range []struct {
		name     string
		attempts int
		received []string
		isValid  bool
	}{
		{"delivered", 1, []string{"Received: by m1\r\n" + text}, true},
		{"lost", 1, nil, false},
		{"corrupt copy", 1, []string{text, text + "more"}, false},
		{"bounce", 1, []string{text, "Subject: Undelivered\r\n\r\n"}, false},
		{"allowed duplicate", 1, []string{text, text}, true},
		{"too many duplicates", 1, []string{text, text, text}, false},
		{"sent twice", 2, []string{text, text, text}, true},
	} {
		var received []provider.Delivery
		for _, text := range c.received {
			received = append(received, provider.Delivery{Text: text})
		}
		sent := []ledger.Entry{{Sum: sum, Acked: time.Unix(1, 0), Attempts: c.attempts}}
		if got, err := audit(sent, received, 1, true /* isSettled */); (err == nil) != c.isValid {
			t.Errorf("%s: %v, error %v", c.name, got, err)
		}
	}
}

func TestQueuedMailIsNotLost(t *testing.T) {
	got, err := audit([]ledger.Entry{{Acked: time.Unix(1, 0)}}, nil, 0, false /* isSettled */)
	if err == nil || errors.Is(err, errLost) || got != (tally{accepted: 1, undelivered: 1}) {
		t.Errorf("%v, error %v", got, err)
	}
}

func TestLongFaultMustAcceptMail(t *testing.T) {
	for _, c := range []struct {
		name    string
		fault   fault
		length  time.Duration
		step    int
		isValid bool
	}{
		{"accepting", fault{}, time.Minute, 1, true},
		{"stalled", fault{}, time.Minute, 0, false},
		{"short", fault{}, maxStall, 0, true},
		{"paused", fault{stallsSenders: true}, time.Minute, 0, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := 100
			accepted := func() int {
				n += c.step
				return n
			}
			if err := c.fault.wait(t.Context(), c.length, accepted); (err == nil) != c.isValid {
				t.Errorf("%s: error %v", c.name, err)
			}
		})
	}
}

func TestGrowthMustPersist(t *testing.T) {
	for i, r := range resources {
		var g growth
		high := 2 + r.allowance
		values := []float64{1, high, high, 1 + r.allowance, high, high, high}
		for n, value := range values {
			var s sample
			s[i] = value
			if err := g.add(s); (err != nil) != (n == len(values)-1) {
				t.Errorf("%s after %v: error %v", r.name, values[:n+1], err)
			}
			if got := g.isOverLimit(); got != (value == high) {
				t.Errorf("%s after %v: isOverLimit is %v", r.name, values[:n+1], got)
			}
		}
	}
}

func TestSumHeap(t *testing.T) {
	const profile = `heap profile: 3: 41943104 [3: 41943104] @ heap/1048576
1: 33554432 [1: 33554432] @ 0x1
#	0x1	github.com/cockroachdb/pebble/v2/internal/manual.New+0x1	manual.go:1

1: 8388608 [1: 8388608] @ 0x2
#	0x2	main.large+0x1	main.go:1

2: 128 [2: 128] @ 0x3
#	0x3	main.small+0x1	main.go:2

# runtime.MemStats
`
	// Each sample of a small object stands for half a MiB.
	if got, err := sumHeap(profile); err != nil || got < 8.9 || got > 9.1 {
		t.Errorf("got %v MiB, error %v; want 9", got, err)
	}
}
