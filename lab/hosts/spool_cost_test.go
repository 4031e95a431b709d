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
	ratePairs        = 30
	rateMessages     = 1000

	hostUnit    = "mailraft-host"
	postfixUnit = "postfix@-"
)

// The mirror must cost little while much mail is deferred. This test needs a calm machine.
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
	before := map[string]time.Duration{"host1": s.readUnitTime("host1", hostUnit), "host2": s.readUnitTime("host2", hostUnit)}
	time.Sleep(span)
	for host, used := range before {
		share := float64(s.readUnitTime(host, hostUnit)-used) / float64(span)
		s.t.Logf("the idle service on %s takes %.1f %% of a processor", host, 100*share)
		if share > idleShareMax {
			s.t.Errorf("want at most %.0f %%", 100*idleShareMax)
		}
	}
}

// readUnitTime returns the processor time of a unit of systemd, with all programs that it has run.
func (s *spoolSite) readUnitTime(host, unit string) time.Duration {
	out := debianHosts(s.t, "", "run", host, "--", "systemctl", "show", "--value", "--property=CPUUsageNSec", unit)
	nanoseconds, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	return time.Duration(nanoseconds)
}

// compareRates measures Postfix with both services running and frozen, in turns.
//
// The speed of a shared machine changes by a sixth from one measurement to the next, which would hide the loss. But Postfix does
// the same work each time, so its own processor time shows that speed. The corrected ratio divides it out, and so keeps only the
// time in which Postfix has waited, for a processor or for the disk.
func (s *spoolSite) compareRates() {
	var plain, corrected ratios
	for pair := range ratePairs {
		runs := map[string]relaying{}
		for _, signal := range [][]string{{"CONT", "STOP"}, {"STOP", "CONT"}}[pair%2] {
			runs[signal] = s.timeRelaying(signal, fmt.Sprintf("%s%d@example.net", signal, pair))
		}

		with, without := runs["CONT"], runs["STOP"]
		plain = append(plain, without.seconds/with.seconds)
		corrected = append(corrected, plain[pair]*with.processorSeconds/without.processorSeconds)
		s.t.Logf("%.0f messages per second with the service, %.0f without: %.3f, corrected %.3f",
			rateMessages/with.seconds, rateMessages/without.seconds, plain[pair], corrected[pair])
	}

	// The correction would hide a service that makes the work of Postfix itself more expensive.
	mean, standardError := plain.summarize()
	s.t.Logf("the plain ratio of the rates is %.3f, with a standard error of %.3f", mean, standardError)
	if mean+2*standardError < 1-rateLossMax {
		s.t.Errorf("it is clearly below %.2f", 1-rateLossMax)
	}

	mean, standardError = corrected.summarize()
	s.t.Logf("the corrected ratio of the rates is %.3f, with a standard error of %.3f", mean, standardError)
	switch {
	case standardError > rateErrorMax:
		s.t.Error("this proves nothing; repeat it on a calm machine")
	case mean < 1-rateLossMax:
		s.t.Errorf("want at least %.2f", 1-rateLossMax)
	}
}

type ratios []float64

// summarize returns the geometric mean and its relative standard error. The arithmetic mean of noisy ratios is too high,
// because a ratio can rise further than it can fall.
func (r ratios) summarize() (mean, standardError float64) {
	var sum, squares float64
	for _, ratio := range r {
		logarithm := math.Log(ratio)
		sum, squares = sum+logarithm, squares+logarithm*logarithm
	}

	n := float64(len(r))
	return math.Exp(sum / n), math.Sqrt((squares/n - sum*sum/(n*n)) / (n - 1))
}

// relaying is what Postfix has needed to pass some mail on to the relay.
type relaying struct{ seconds, processorSeconds float64 }

// timeRelaying sends a signal to both services, and then measures Postfix.
func (s *spoolSite) timeRelaying(signal, to string) relaying {
	for _, host := range s.mailboxHosts() {
		debianHosts(s.t, "", "run", host, "--", "systemctl", "kill", "--kill-who=main", "--signal="+signal, hostUnit)
	}
	time.Sleep(2 * time.Second) // the service catches up

	used := s.readUnitTime("host1", postfixUnit)
	began := time.Now()
	s.pour(rateMessages, to)
	for len(s.relay.list(to)) < rateMessages {
		if time.Since(began) > 3*time.Minute {
			s.t.Fatalf("only %d messages have arrived", len(s.relay.list(to)))
		}
		time.Sleep(5 * time.Millisecond)
	}

	took := time.Since(began)
	return relaying{seconds: took.Seconds(), processorSeconds: (s.readUnitTime("host1", postfixUnit) - used).Seconds()}
}
