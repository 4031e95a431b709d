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
	maxIdleShare     = 0.1  // fraction of one CPU
	maxRateLoss      = 0.05 // fraction of Postfix's throughput for ordinary mail
	maxRateError     = 0.02 // a larger standard error could hide that loss
	ratePairs        = 30
	rateMessages     = 1000

	hostUnit    = "mailraft-host"
	postfixUnit = "postfix@-"
)

// TestSpoolCost checks that the queue mirror has little overhead when a lot of
// mail is deferred. It needs an otherwise idle machine.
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

// sendBulk sends unsigned 10 KB messages to host1 over five sessions.
func (s *spoolSite) sendBulk(messages int, to string) {
	const command = "smtp-source -d -s 5 -l 10000 -m %d -f anna@example.org -t %s 127.0.0.1:2527"
	debianHosts(s.t, "", "run", "host1", "--", "sh", "-c", fmt.Sprintf(command, messages, to))
}

func (s *spoolSite) measureIdleService() {
	// A retry of all deferred mail would only affect one of the two measurements.
	s.typeCommand("host1", "postconf -e minimal_backoff_time=1h && postfix reload")
	s.sendBulk(deferredMessages, "later@example.net")
	s.awaitOnHost("host1", fmt.Sprintf("test $(find /var/spool/postfix/deferred -type f | wc -l) = %d", deferredMessages))
	s.awaitQueue("host1", deferredMessages, 0)

	const span = time.Minute
	before := map[string]time.Duration{"host1": s.readUnitTime("host1", hostUnit), "host2": s.readUnitTime("host2", hostUnit)}
	time.Sleep(span)
	for host, used := range before {
		share := float64(s.readUnitTime(host, hostUnit)-used) / float64(span)
		s.t.Logf("the idle service on %s uses %.1f %% of a CPU", host, 100*share)
		if share > maxIdleShare {
			s.t.Errorf("want at most %.0f %%", 100*maxIdleShare)
		}
	}
}

// readUnitTime returns the CPU time used by a systemd unit, including all the
// processes it has run.
func (s *spoolSite) readUnitTime(host, unit string) time.Duration {
	out := debianHosts(s.t, "", "run", host, "--", "systemctl", "show", "--value", "--property=CPUUsageNSec", unit)
	nanoseconds, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	return time.Duration(nanoseconds)
}

// compareRates measures Postfix's throughput with mailraft-host alternately
// running and frozen on both servers.
//
// A shared machine's speed varies by about a sixth between measurements, which
// would mask the overhead. Postfix does the same work every time, though, so
// its own CPU time tracks that speed. The corrected ratio divides it out,
// leaving only the time that Postfix spent waiting for a CPU or the disk.
func (s *spoolSite) compareRates() {
	var plain, corrected ratios
	for pair := range ratePairs {
		runs := map[string]relayTimes{}
		for _, signal := range [][]string{{"CONT", "STOP"}, {"STOP", "CONT"}}[pair%2] {
			runs[signal] = s.timeRelaying(signal, fmt.Sprintf("%s%d@example.net", signal, pair))
		}

		with, without := runs["CONT"], runs["STOP"]
		plain = append(plain, without.seconds/with.seconds)
		corrected = append(corrected, plain[pair]*with.cpuSeconds/without.cpuSeconds)
		s.t.Logf("%.0f messages per second with the service, %.0f without: %.3f, corrected %.3f",
			rateMessages/with.seconds, rateMessages/without.seconds, plain[pair], corrected[pair])
	}

	// The correction would hide any overhead that the service adds to Postfix's own
	// work.
	mean, standardError := plain.summarize()
	s.t.Logf("the uncorrected throughput ratio is %.3f, with a standard error of %.3f", mean, standardError)
	if mean+2*standardError < 1-maxRateLoss {
		s.t.Errorf("the ratio is significantly below %.2f", 1-maxRateLoss)
	}

	mean, standardError = corrected.summarize()
	s.t.Logf("the corrected throughput ratio is %.3f, with a standard error of %.3f", mean, standardError)
	switch {
	case standardError > maxRateError:
		s.t.Error("the result is inconclusive; rerun the test on an idle machine")
	case mean < 1-maxRateLoss:
		s.t.Errorf("want at least %.2f", 1-maxRateLoss)
	}
}

type ratios []float64

// summarize returns the geometric mean and its relative standard error. An
// arithmetic mean of noisy ratios would be biased upwards, because a ratio can
// rise further than it can fall.
func (r ratios) summarize() (mean, standardError float64) {
	var sum, squares float64
	for _, ratio := range r {
		logarithm := math.Log(ratio)
		sum, squares = sum+logarithm, squares+logarithm*logarithm
	}

	n := float64(len(r))
	return math.Exp(sum / n), math.Sqrt((squares/n - sum*sum/(n*n)) / (n - 1))
}

// relayTimes holds the wall-clock and CPU time that Postfix took to relay a
// batch of mail.
type relayTimes struct{ seconds, cpuSeconds float64 }

// timeRelaying sends signal to mailraft-host on both servers, then times Postfix.
func (s *spoolSite) timeRelaying(signal, to string) relayTimes {
	for _, host := range s.mailboxHosts() {
		debianHosts(s.t, "", "run", host, "--", "systemctl", "kill", "--kill-who=main", "--signal="+signal, hostUnit)
	}
	time.Sleep(2 * time.Second) // the service catches up

	used := s.readUnitTime("host1", postfixUnit)
	began := time.Now()
	s.sendBulk(rateMessages, to)
	for len(s.relay.list(to)) < rateMessages {
		if time.Since(began) > 3*time.Minute {
			s.t.Fatalf("only %d messages arrived", len(s.relay.list(to)))
		}
		time.Sleep(5 * time.Millisecond)
	}

	took := time.Since(began)
	return relayTimes{seconds: took.Seconds(), cpuSeconds: (s.readUnitTime("host1", postfixUnit) - used).Seconds()}
}
