//go:build e2e

package hosts

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/page"

	"github.com/emersion/go-imap/v2"
)

var (
	downtimeRuns = flag.Int("runs", 5, "how often TestDowntime measures each event")
	loginRate    = flag.Int("logins", 5, "logins a second in TestDowntime; a busy machine cannot serve five")
)

// These tests measure login downtime during a switchover, a reboot and a power
// failure. They check for failed logins and for lost or duplicated messages.
// Timings aren't asserted, only printed for
// "Login delays during failover and switchover" in docs/development/measurements.md.
func TestDowntimeOnDebian12(t *testing.T) { runOnSite(t, "bookworm", measureDowntimes) }
func TestDowntimeOnDebian13(t *testing.T) { runOnSite(t, "trixie", measureDowntimes) }

// runOnSite follows docs/pair/host-setup.md on fresh machines and calls
// run with the resulting site.
func runOnSite(t *testing.T, release string, run func(*site)) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := newSite(t)
	s.build()
	s.allowManySessions()
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()
	run(s)
}

// A disruption is an event that moves users off the active server.
type disruption string

const (
	switchover     disruption = "Switchover"
	ordinaryReboot disruption = "Reboot"
	powerFailure   disruption = "Power failure"
)

const (
	sharedAddress = "192.0.2.10"    // managed by keepalived
	steadyTime    = 3 * time.Second // how long users work before an event and after recovery
)

// A downtimeSetup describes how the site is configured and how users connect
// during a measurement.
type downtimeSetup struct {
	name    string
	runs    int
	prepare func()

	usesSharedAddress bool // otherwise users connect to the surviving server
}

func measureDowntimes(s *site) {
	whole := s.t
	table := "| Setup | Event | Runs | Median | Worst | Failed logins |\n|---|---|--:|--:|--:|--:|\n"
	defer func() { fmt.Print("\n" + table + "\n") }()

	for _, set := range []downtimeSetup{
		{name: "Direct", runs: *downtimeRuns, prepare: func() {}},
		{name: "Via keepalived", runs: 1, prepare: s.installKeepalived, usesSharedAddress: true},
	} {
		var prepared sync.Once
		for _, event := range []disruption{switchover, ordinaryReboot, powerFailure} {
			s.step(set.name+", "+string(event), func() {
				prepared.Do(set.prepare)

				// Users only fail back after a reboot, so the servers take turns in the other
				// events.
				var seconds []float64
				var all loginAttempts
				for range set.runs {
					downtime, attempts := s.measureDowntime(whole, set, event)
					seconds, all = append(seconds, downtime.Seconds()), append(all, attempts...)
				}

				slices.Sort(seconds)
				table += fmt.Sprintf("| %s | %s | %d | %.1f s | %.1f s | %d of %d |\n",
					set.name, event, set.runs, seconds[set.runs/2], slices.Max(seconds), len(all.failures()), len(all))
			})
		}
	}
}

// measureDowntime makes the active server the leader, applies event to it, and
// returns the longest gap between successful logins. An unexpected login
// failure fails the parent test (whole) rather than the current step, so that
// the remaining events are still measured.
func (s *site) measureDowntime(whole *testing.T, set downtimeSetup, event disruption) (time.Duration, loginAttempts) {
	active, survivor := s.awaitStandby()
	s.makeLeader(active)
	entrance := survivor
	if set.usesSharedAddress {
		(&recipes{site: s}).awaitHolder(active)
		entrance = sharedAddress
	}

	interval := time.Second / time.Duration(*loginRate)
	stopLogins, stopWriting := s.logInSteadily(entrance, interval), s.writeSteadily(survivor)
	time.Sleep(steadyTime + rand.N(time.Second)) // otherwise each event would coincide with the start of a login

	// A login that's in flight when its host loses power or the address is bound to
	// fail.
	began := time.Now()
	var brokenAt time.Time
	switch event {
	case switchover:
		s.typeCommand(survivor, "mailraft database activate DB1 --copy "+copyOn(survivor))
		if set.usesSharedAddress {
			(&recipes{site: s}).awaitHolder(survivor)
			brokenAt = time.Now()
		}
	case ordinaryReboot:
		if set.usesSharedAddress {
			_, _ = tryDebianHosts("", "run", active, "--", "poweroff") // the shutdown may kill this command
			s.awaitOnHost(survivor, "ip address | grep -F "+sharedAddress+"/")
			brokenAt = time.Now()
		}
		debianHosts(s.t, "", "stop", active)
	case powerFailure:
		s.cutPower(active)
		brokenAt = time.Now()
	}

	s.awaitActive(copyOn(survivor))
	s.awaitLogin(entrance)
	time.Sleep(steadyTime)
	subjects, attempts := stopWriting(), stopLogins()

	for _, failed := range attempts.failures() {
		s.t.Logf("login failed: %v", failed)
		if failed.began.After(brokenAt) {
			whole.Errorf("%s, %s: a login should have succeeded: %v", set.name, event, failed)
		}
	}
	downtime := attempts.longestGap()
	s.t.Logf("%s of %s at %s: %.1f s", event, active, began.Format("15:04:05.000"), downtime.Seconds())

	// Changes may only be missing after a power failure, until the server returns.
	if event != powerFailure {
		s.awaitEachOnce(survivor, subjects)
	}
	debianHosts(s.t, "", "start", active)
	if event == ordinaryReboot {
		s.expectActiveAfterCheck(active)
	} else {
		s.awaitInSync(copyOn(active))
	}
	s.awaitEachOnce(survivor, subjects)
	return downtime, attempts
}

func copyOn(server string) string { return map[string]string{"host1": "a", "host2": "b"}[server] }

// awaitStandby waits until the passive server is in sync and has been healthy
// long enough to be activated, then returns both servers.
func (s *site) awaitStandby() (active, passive string) {
	const failoverAfter = 30 * time.Second

	s.awaitHealthy()
	passive = s.findServer(false)
	s.awaitDatabase("the passive copy has stayed healthy", func(db api.Database) bool {
		c := db.LookupCopy(copyOn(passive))
		return c.IsHealthy() && time.Since(c.Health.Since.Std()) > failoverAfter
	})
	s.awaitInSync(copyOn(passive))
	return otherServer(passive), passive
}

const writingUser = "dora@example.com"

// writeSteadily delivers one message and appends another to writingUser's inbox
// every second. stop returns the subjects of those that were acknowledged.
func (s *site) writeSteadily(host string) (stop func() []string) {
	var received, saved []string
	repeat := func(kind string, acknowledged *[]string, write func(text []byte) error) (stop func()) {
		return runInBackground(s.t, func(ctx context.Context) {
			for now := range tick(ctx, time.Second) {
				subject := fmt.Sprint(kind, now.UnixNano())
				if write([]byte("Subject: "+subject+"\r\n\r\nHello\r\n")) == nil {
					*acknowledged = append(*acknowledged, subject)
				}
			}
		})
	}

	stopSending := repeat("received", &received, func(text []byte) error { return sendWithoutTLS(host, writingUser, text) })
	stopSaving := repeat("saved", &saved, func(text []byte) error { return appendToInbox(host, writingUser, text) })
	return func() []string {
		stopSending()
		stopSaving()
		if len(received) == 0 || len(saved) == 0 {
			s.t.Errorf("%d messages were received, and %d saved", len(received), len(saved))
		}
		return slices.Concat(received, saved)
	}
}

func appendToInbox(host, user string, text []byte) error {
	c, err := openInbox(host, user)
	if err != nil {
		return err
	}
	defer c.Close()
	defer c.CloseAfter(loginTimeout).Stop()
	return c.Save("INBOX", text)
}

// awaitEachOnce waits until writingUser's inbox has exactly one message with
// each subject.
func (s *site) awaitEachOnce(host string, subjects []string) {
	s.t.Helper()
	retry(s.t, func() error {
		c, err := openInbox(host, writingUser)
		if err != nil {
			return err
		}
		defer c.Close()

		messages, err := c.Fetch(imap.SeqSet{{Start: 1}}, &imap.FetchOptions{Envelope: true}).Collect()
		counts := map[string]int{}
		for _, m := range messages {
			counts[m.Envelope.Subject]++
		}

		for _, subject := range subjects {
			if counts[subject] != 1 {
				err = errors.Join(err, fmt.Errorf("the inbox has %s %d times", subject, counts[subject]))
			}
		}
		return err
	})
}

// installKeepalived follows the floating IP recipe on a site without a tunnel.
func (s *site) installKeepalived() {
	for _, host := range s.mailboxHosts() {
		debianHosts(s.t, "", "download", host, "--no-install-recommends", "keepalived")
	}

	guide := page.Read(s.t, "pair/services").Replace("eth0", "host0", "10.25.0.13", addressOf("host3"))
	(&recipes{site: s}).apply(s.mailboxHosts(), guide.Section(addressRecipe)...)
	s.awaitLogin(sharedAddress)
}
