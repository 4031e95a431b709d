//go:build e2e

package hosts

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"
)

const (
	deferredMessages = 5000
	idleShareMax     = 0.1  // of a processor
	rateLossMax      = 0.05 // of Postfix's rate for ordinary mail
	rateErrorMax     = 0.02 // a larger standard error could hide that loss
	ratePairs        = 60
	rateMessages     = 1000
)

// The mirror must cost little while much mail is deferred. "make spool-cost" runs this test, which needs a calm machine.
func TestSpoolCost(t *testing.T) {
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := newSpoolSite(t)
	s.install(packages + "/this")
	s.measureIdleService()
	s.compareRates()
}

// pour sends messages of 10 KB without a signature to host1, in five sessions.
func (s *spoolSite) pour(messages int, to string) {
	const command = "smtp-source -d -s 5 -l 10000 -m %d -f anna@example.org -t %s 127.0.0.1:2527"
	debianHosts(s.t, "", "run", "host1", "--", "sh", "-c", fmt.Sprintf(command, messages, to))
}

func (s *spoolSite) measureIdleService() {
	// A retry of all deferred mail would fall into only one of two measurements.
	s.typeCommand("host1", "postconf -e minimal_backoff_time=1h && postfix reload")
	s.pour(deferredMessages, "later@example.net")
	s.awaitOnHost("host1", fmt.Sprintf("test $(find /var/spool/postfix/deferred -type f | wc -l) = %d", deferredMessages))
	s.awaitQueue("host1", deferredMessages, 0)

	const span = time.Minute
	before := map[string]time.Duration{"host1": s.readServiceTime("host1"), "host2": s.readServiceTime("host2")}
	time.Sleep(span)
	for host, used := range before {
		share := float64(s.readServiceTime(host)-used) / float64(span)
		s.t.Logf("the idle service on %s takes %.1f %% of a processor", host, 100*share)
		if share > idleShareMax {
			s.t.Errorf("want at most %.0f %%", 100*idleShareMax)
		}
	}
}

// readServiceTime returns the processor time of the whole service, with its checks and the programs that it has run.
func (s *spoolSite) readServiceTime(host string) time.Duration {
	out := debianHosts(s.t, "", "run", host, "--", "systemctl", "show", "--value", "--property=CPUUsageNSec", "mailraft-host")
	nanoseconds, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	return time.Duration(nanoseconds)
}

// compareRates measures Postfix with both services running and frozen, in turns, so that the load of this machine cancels out.
func (s *spoolSite) compareRates() {
	var sum, squares float64
	for pair := range ratePairs {
		seconds := map[string]float64{}
		for _, signal := range [][]string{{"CONT", "STOP"}, {"STOP", "CONT"}}[pair%2] {
			seconds[signal] = s.timeRelaying(signal, fmt.Sprintf("%s%d@example.net", signal, pair))
		}

		ratio := seconds["STOP"] / seconds["CONT"]
		s.t.Logf("%.0f messages per second with the service, %.0f without: %.3f",
			rateMessages/seconds["CONT"], rateMessages/seconds["STOP"], ratio)

		// The plain mean of noisy ratios is too high, because a ratio can rise further than it can fall.
		logarithm := math.Log(ratio)
		sum, squares = sum+logarithm, squares+logarithm*logarithm
	}

	mean := sum / ratePairs
	standardError := math.Sqrt((squares/ratePairs - mean*mean) / (ratePairs - 1))
	s.t.Logf("the ratio of the rates is %.3f, with a standard error of %.3f", math.Exp(mean), standardError)
	switch {
	case standardError > rateErrorMax:
		s.t.Error("this proves nothing; repeat it on a calm machine")
	case math.Exp(mean) < 1-rateLossMax:
		s.t.Errorf("want at least %.2f", 1-rateLossMax)
	}
}

// timeRelaying sends a signal to both services, and returns the seconds in which Postfix then passes mail on to the relay.
func (s *spoolSite) timeRelaying(signal, to string) float64 {
	for _, host := range s.mailboxHosts() {
		debianHosts(s.t, "", "run", host, "--", "systemctl", "kill", "--kill-who=main", "--signal="+signal, "mailraft-host")
	}
	time.Sleep(2 * time.Second) // the service catches up

	began := time.Now()
	s.pour(rateMessages, to)
	for len(s.relay.list(to)) < rateMessages {
		if time.Since(began) > 3*time.Minute {
			s.t.Fatalf("only %d messages have arrived", len(s.relay.list(to)))
		}
		time.Sleep(5 * time.Millisecond)
	}
	return time.Since(began).Seconds()
}
