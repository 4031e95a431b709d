package alert

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"mime/quotedprintable"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

const (
	runMinutes = 16 * 60
	noQuorum   = "no quorum"
	serverDown = "Dovecot is down"
)

// randomCluster runs three alerters through a random schedule of problems,
// elections and broken mail servers. At least one member can always send.
type randomCluster struct {
	start    time.Time
	problems map[string][]int // 1 for each minute in which the problem is present
	leaders  []int            // index of the leader, by minute
	senders  []int            // index of the only member that can send, by minute; higher values mean all
	alerters []*Alerter

	mu   sync.Mutex
	sent [runMinutes][]string
}

// randomSchedule returns a value below n for each minute. It mixes stable
// periods with flapping at various speeds.
func randomSchedule(r *rand.Rand, n int) (values []int) {
	for len(values) < runMinutes {
		length := 5 + r.IntN(200)
		period := []int{1, 3, 10, length, length, length}[r.IntN(6)]
		first := r.IntN(n)
		for minute := range length {
			values = append(values, (first+minute/period)%n)
		}
	}
	return values[:runMinutes]
}

func newRandomCluster(t *testing.T, r *rand.Rand) *randomCluster {
	c := &randomCluster{start: time.Now(), problems: map[string][]int{}, leaders: randomSchedule(r, 3)}
	for len(c.senders) < runMinutes {
		c.senders = append(c.senders, slices.Repeat([]int{r.IntN(5)}, r.IntN(400))...)
	}
	for _, name := range []string{noQuorum, serverDown, "m4 is down", "a certificate expires"} {
		c.problems[name] = make([]int, runMinutes)
		if r.IntN(2) == 0 {
			c.problems[name] = randomSchedule(r, 2)
		}
	}

	none := func(mail.Time) []api.BoundaryEvent { return nil }
	usesDisabling := r.IntN(3) == 0 // members that can't send have no destination, rather than a broken one
	for i := range 3 {
		canSend := func() bool { return c.senders[c.minute()] == i || c.senders[c.minute()] > 2 }
		c.alerters = append(c.alerters, New(Config{
			Self:   mail.MemberID(i + 1),
			File:   filepath.Join(t.TempDir(), "missing", "alert.json"), // avoids slow syncs
			Logger: hclog.NewNullLogger(),
			Leader: c.leader, Status: c.status, Failovers: none, Outages: none, LastAlerts: c.lastAlerts,
			Address: func() string {
				if usesDisabling && !canSend() {
					return ""
				}
				return "ops@example.net"
			},
			Send: func(_ context.Context, _ string, text []byte) (string, error) {
				if !canSend() {
					return "", errors.New("connection refused")
				}
				return "250 ok", c.receive(string(text))
			},
			Forward: c.forward,
		}))
	}
	return c
}

func (c *randomCluster) minute() int { return int(time.Since(c.start) / time.Minute) }

func (c *randomCluster) leader() mail.MemberID {
	if c.problems[noQuorum][c.minute()] == 1 {
		return 0
	}
	return mail.MemberID(c.leaders[c.minute()] + 1)
}

func (c *randomCluster) status(context.Context) api.Status {
	st := api.Status{Health: healthy, Problems: map[string]string{}}
	st.Member.Leader = c.leader()
	for name, schedule := range c.problems {
		isVisible := st.Member.Leader != 0 || name == noQuorum
		if schedule[c.minute()] == 1 && isVisible {
			st.Health = degraded
			st.Problems[name] = name
			st.Reasons = append(st.Reasons, "now: "+name)
		}
	}
	if st.Problems[noQuorum] != "" || st.Problems[serverDown] != "" {
		st.Health = critical
	}
	return st
}

func (c *randomCluster) lastAlerts(context.Context) (list []api.Alert) {
	for _, a := range c.alerters {
		list = append(list, a.Last())
	}
	return list
}

func (c *randomCluster) forward(ctx context.Context, m *api.AlertMessage) bool {
	return c.leader() != 0 && slices.ContainsFunc(c.alerters, func(a *Alerter) bool { return a.Deliver(ctx, m) })
}

func (c *randomCluster) receive(text string) error {
	_, body, _ := strings.Cut(text, "\r\n\r\n")
	decoded, err := io.ReadAll(quotedprintable.NewReader(strings.NewReader(body)))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[c.minute()] = append(c.sent[c.minute()], string(decoded))
	return err
}

// checkReported verifies that each two-hour period with the problem ends with
// an alert having listed it since it was last clearly resolved.
func (c *randomCluster) checkReported(t *testing.T, name string) {
	isReported := false
	present, absent := 0, 0 // consecutive minutes
	for minute, value := range c.problems[name] {
		switch {
		case name != noQuorum && c.problems[noQuorum][minute] == 1:
			// Other problems can't be observed without a quorum.
		case value == 1:
			present, absent = present+1, 0
		default:
			present, absent = 0, absent+1
		}

		isReported = isReported && absent < 5 || strings.Contains(strings.Join(c.sent[minute], ""), "now: "+name)
		if present == 120 && !isReported {
			t.Errorf("minute %d: %q lasted for two hours without an alert", minute, name)
		}
	}
}

func TestLastingProblemsAreReportedWithoutFlooding(t *testing.T) {
	seeds := uint64(40)
	if testing.Short() {
		seeds = 15
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newRandomCluster(t, rand.New(rand.NewPCG(seed, 0)))
				ctx, cancel := context.WithTimeout(t.Context(), runMinutes*time.Minute-time.Second)
				defer cancel()
				var running sync.WaitGroup
				for _, a := range c.alerters {
					time.Sleep(time.Second) // stagger the checks, to make the run deterministic
					running.Go(func() { a.Run(ctx) })
				}
				running.Wait()

				for name := range c.problems {
					c.checkReported(t, name)
				}
				// The worst case is degraded, critical, healthy and critical again.
				for minute := range runMinutes - 60 {
					if n := len(slices.Concat(c.sent[minute : minute+60]...)); n > 4 {
						t.Fatalf("%d alerts were sent in the hour from minute %d", n, minute)
					}
				}
			})
		})
	}
}
