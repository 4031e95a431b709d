//go:build e2e

// This file contains what TestCrowd does besides logging in: it crashes a
// server, keeps mail flowing, and times that mail by watching the servers'
// disks, which puts no load on them.

package hosts

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/mailuser"
)

const (
	messageInterval = 3 * time.Second
	bootDelay       = 30 * time.Second // after a power failure
	timedSaves      = 15
)

// crash cuts the active server's power, and boots it again after bootDelay,
// when a large crowd is still reconnecting. It then measures how long new
// changes take to reach that server.
func (c *crowd) crash(event, active string) {
	var booting sync.WaitGroup
	c.measure(event, func() {
		c.startClock() // the sessions only end with the failover
		c.cutPower(active)
		booting.Go(func() {
			time.Sleep(bootDelay)
			if _, err := tryDebianHosts("", "start", active); err != nil {
				c.whole.Error(err)
			}
		})
	})
	booting.Wait()
	log := debianHosts(c.t, "", "run", c.entrance, "--", "journalctl", "-u", "mailraft-host", "--since", fmt.Sprint("@", c.began.Unix()))
	c.addNote("%s: a queue of logins was reported in HAProxy: %t, and in Dovecot: %t.", event,
		strings.Contains(log, string(api.FindingLoginsHeld)), strings.Contains(log, string(api.FindingLoginsQueued)))

	var delays []time.Duration
	var mu sync.Mutex
	var timing sync.WaitGroup
	for n := range timedSaves {
		p := c.pickClient(n)
		number, err := p.save(c.awaitSession(p))
		if err != nil {
			c.whole.Error(err)
			continue
		}
		timing.Go(func() {
			delay := p.timeArrival(number, active)
			mu.Lock()
			defer mu.Unlock()
			delays = append(delays, delay)
		})
		time.Sleep(messageInterval)
	}
	timing.Wait()

	if slices.Sort(delays); len(delays) > 0 {
		c.addNote("%s: saved messages reached the returning server in a median of %.1f s, and at most %.1f s.",
			event, delays[len(delays)/2].Seconds(), slices.Max(delays).Seconds())
	}
}

// giveOneCoreEach limits the survivor to the first core, and the active server
// to the second from its next boot.
func (c *crowd) giveOneCoreEach(active, survivor string) {
	c.typeCommand(active, "echo CPUAffinity=1 >>/etc/systemd/system.conf")
	c.runScript(survivor, "for pid in $(pgrep .); do taskset -apc 0 $pid >/dev/null 2>&1 || true; done")
	c.expectOneCore(survivor)
}

func (c *crowd) expectOneCore(host string) {
	c.typeCommand(host, "taskset -p $(pgrep -x dovecot) | grep 'mask: [12]$'")
}

// slowFirstCore leaves other processes only the given percentage of the first
// core, until stop is called. A real-time process takes the rest, because an
// ordinary one would get less as the queue of logins grew.
func (c *crowd) slowFirstCore(percent int) (stop func()) {
	const spin = `for (;;) { $end = time + 0.0002 * (100 - $ARGV[0]); 1 while time < $end; sleep 0.0002 * $ARGV[0] }`
	cmd := exec.Command("taskset", "-c", "0", "chrt", "--fifo", "1", "perl", "-MTime::HiRes=time,sleep", "-e", spin, fmt.Sprint(percent))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}

	return func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); cmd.ProcessState.Exited() {
			c.whole.Errorf("the core wasn't slowed down: %v", cmd.ProcessState)
		}
	}
}

// expectAdmission checks that many clients had to wait in host's HAProxy, and
// that the watchdog didn't take that for a fault.
func (c *crowd) expectAdmission(host string) {
	const longestQueue = `perl -MIO::Socket::UNIX -e '$s = IO::Socket::UNIX->new(shift); print $s "show stat\n"; print <$s>' \
		/run/mailraft-haproxy/stats.sock | awk -F, '$1 == "users" && $2 == "BACKEND" { print $4 }'`
	if queued, _ := strconv.Atoi(strings.TrimSpace(c.typeCommand(host, longestQueue))); queued < len(c.sessions)/4 {
		c.whole.Errorf("at most %d clients were queued in HAProxy", queued)
	}

	log := c.typeCommand(host, fmt.Sprint("journalctl --no-pager -u mailraft-host --since @", c.began.Unix()))
	for _, kind := range []api.FindingKind{api.FindingProxyMisrouting, api.FindingLoginsQueued} {
		if strings.Contains(log, string(kind)) {
			c.whole.Errorf("the watchdog reported %s:\n%s", kind, log)
		}
	}
}

// pickClient returns the nth in a sequence of users that's spread over the crowd.
func (c *crowd) pickClient(n int) *mailClient { return c.clients[(n*613+7)%len(c.clients)] }

// trickleMail sends a message every messageInterval. stop waits for them, and
// returns how long each took to reach a mailbox.
func (c *crowd) trickleMail() (stop func() []time.Duration) {
	var delays []time.Duration
	var mu sync.Mutex
	end := runInBackground(c.t, func(ctx context.Context) {
		var timing sync.WaitGroup
		defer timing.Wait()

		for now := range tick(ctx, messageInterval) {
			p := c.pickClient(int(now.Unix()))
			timing.Go(func() {
				number, err := p.receive(c.entrance)
				if err != nil {
					c.whole.Errorf("mail for %s was not accepted: %v", p.user, err)
					return
				}

				p.timeArrival(number, "host1", "host2")
				mu.Lock()
				defer mu.Unlock()
				delays = append(delays, time.Since(now))
			})
		}
	})
	return func() []time.Duration { end(); return delays }
}

// timeArrival returns how long it takes for a message to appear on one of the hosts.
func (p *mailClient) timeArrival(number int, hosts ...string) time.Duration {
	began := time.Now()
	for !slices.ContainsFunc(hosts, func(host string) bool { return p.listFiles(host)[number] != nil }) {
		if time.Since(began) > retryTimeout {
			p.t.Errorf("message %d of %s has not reached %v", number, p.user, hosts)
			break
		}
		time.Sleep(retryInterval)
	}
	return time.Since(began)
}

// listFiles returns the user's message files on host, by message number.
func (p *mailClient) listFiles(host string) map[int][]string {
	dir := cmp.Or(os.Getenv("DEBIAN_HOSTS_DIR"), "/var/tmp/debian-hosts")
	maildir := fmt.Sprintf("%s/%s/disk/var/vmail/%s/Maildir", dir, host, p.user)

	// The pattern matches INBOX and FolderN. With Dovecot 2.3, the inbox is the
	// Maildir itself.
	files := mailuser.ListMaildir(maildir + "/.[IF]*")
	for number, paths := range mailuser.ListMaildir(maildir) {
		files[number] = append(files[number], paths...)
	}
	return files
}

// auditStandby checks that a standby that's reported as in sync has every
// message. It doesn't retry, so it fails if that report came too early.
func (c *crowd) auditStandby(host string) {
	for _, p := range c.clients {
		files := p.listFiles(host)
		p.mu.Lock()
		for number, want := range p.record {
			if want.Match != mailuser.Unknown && len(files[number]) != 1 {
				c.whole.Errorf("message %d of %s has these files on the standby: %q", number, p.user, files[number])
			}
		}
		p.mu.Unlock()
	}
}

func (c *crowd) readActivation() (activation uint64) {
	c.awaitDatabase("the database can be read", func(db api.Database) bool {
		activation = db.Activation
		return true
	})
	return activation
}
