package bench

import (
	"bufio"
	"maps"
	"net"
	"strings"
	"testing"
	"time"
)

// The clients send straight to the smart host, whose log says what they did.
func TestRelayScenariosCountWhatTheSmartHostGets(t *testing.T) {
	for name, c := range map[string]struct {
		scenario Scenario
		messages int
		logins   map[string]int
	}{
		"login per message": {Scenario{Messages: 5, Sessions: 3, Applications: 2}, 5, map[string]int{"app0": 3, "app1": 2}},
		"one connection":    {Scenario{Messages: 3, Sessions: 1, Applications: 1, ReusesConnection: true}, 3, map[string]int{"app0": 1}},
		"time is up":        {Scenario{Messages: 9, Sessions: 2, Applications: 1, Time: time.Nanosecond}, 2, map[string]int{"app0": 2}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			mailboxes := &sink{count: 7, timed: 7} // as if an earlier scenario had run
			smartHost, err := startSmartHost(t.TempDir(), mailboxes, "app0", "app1")
			if err != nil {
				t.Fatal(err)
			}
			defer smartHost.Close()

			s := c.scenario
			s.Size, s.Recipients, s.UseTLS = 1000, 1, true
			sent, err := s.run(t.Context(), []string{smartHost.Addr()}, mailboxes)
			if err != nil {
				t.Fatal(err)
			}

			log := smartHost.Log()
			counted := mailboxes.deliveredTimed() - 7
			if sent.messages != c.messages || counted != c.messages || len(log.Deliveries) != c.messages {
				t.Errorf("%d messages sent, %d counted and %d delivered, want %d", sent.messages, counted, len(log.Deliveries), c.messages)
			}
			if !maps.Equal(log.Logins, c.logins) {
				t.Errorf("logins %v, want %v", log.Logins, c.logins)
			}
		})
	}
}

// writeCounter is a connection that counts and discards what's written to it.
type writeCounter struct {
	net.Conn
	writes int
}

func (c *writeCounter) Write(b []byte) (int, error) {
	c.writes++
	return len(b), nil
}

func TestApplicationWritesEachCommandAndTheMessageSeparately(t *testing.T) {
	nc := &writeCounter{}
	s := Session{nc: nc, r: bufio.NewReader(strings.NewReader("250 a\r\n250 b\r\n354 c\r\n250 d\r\n")), isApplication: true}
	if err := s.sendTestMessage(sharedCorpus().generate(relayScenarios[0], 0, nil)); err != nil || nc.writes != 4 {
		t.Errorf("%d writes, error %v; want one each for MAIL, RCPT, DATA and the message", nc.writes, err)
	}
}

func TestBusiestServerIsTheOneThatUsedMostDuringTheRun(t *testing.T) {
	before, after := usageSample{servers: []time.Duration{90, 10, 20}}, usageSample{servers: []time.Duration{95, 40, 30}}
	if got := after.busiestSince(before); got != 30 {
		t.Errorf("got %d, want 30", got)
	}
}

func TestRelayTableComparesWithEachPostfix(t *testing.T) {
	r := exampleReport()
	result := func(system string, run ScenarioRun) ScenarioResults {
		return ScenarioResults{System: system, Scenario: Scenario{Title: "Bulk"}, Runs: []ScenarioRun{run}}
	}
	r.relayed = [][]ScenarioResults{{
		result(sameHashPostfix, ScenarioRun{Rate: 20, Accepted: 25}),
		result(tunedPostfix, ScenarioRun{Rate: 50, Accepted: 400}),
		result("mailraft", ScenarioRun{Rate: 100, Accepted: 200, CPU: 9 * time.Millisecond, Busiest: 4 * time.Millisecond}),
	}}

	const want = `| Bulk | Postfix, same hash | 20 (20 to 20) | **5.00** | 25 | 8.00 | 0.0 | 0.0 |
|  | Postfix, tuned | 50 (50 to 50) | **2.00** | 400 | 0.50 | 0.0 | 0.0 |
|  | mailraft | 100 (100 to 100) |  | 200 |  | 9.0 | 4.0 |
`
	if page := string(r.page()); !strings.Contains(page, want) {
		t.Errorf("got this page, want one with\n%s\n%s", want, page)
	}
}
