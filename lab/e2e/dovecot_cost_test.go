//go:build e2e

package e2e

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/mailuser"

	"github.com/emersion/go-imap/v2"
)

var costPage = flag.String("cost-page", "", "`file` whose last section TestSiteCost writes; empty skips that test")

const (
	costHeading = "\n## The mailbox servers of a site\n"
	costText    = `
Mailboxes, and not the queue, limit a site. These are milliseconds of processor time for both Dovecots and the synchronization,
without idle time, members, Postfix and HAProxy. Commit %s, Dovecot %s, Maildirs in memory, messages of 3 KB in one folder.
The idle time is estimated and subtracted, so the ratios of single changes with 1,000 messages can differ threefold between runs.

| work | messages | one Dovecot | its replicator | mailraft | ratio to the replicator |
|---|--:|--:|--:|--:|--:|
`
)

// TestSiteCost compares a pair with a single Dovecot, and with the replicator of Dovecot 2.3. "make site-cost" runs it.
func TestSiteCost(t *testing.T) {
	if *costPage == "" {
		t.Skip("run: make site-cost")
	}

	var report costReport
	t.Run("small", func(t *testing.T) {
		r := startRivals(t, "maildir", 1000)
		report.addRow(r, "first copy", r.measureFirstCopy())
		r.logIn()
		report.addRow(r, "a second of rest", r.measureRest())
		report.addRow(r, "new message", r.measure(5, (*rival).deliver))
		report.addRow(r, "flag", r.measure(6, (*rival).flag))
		report.addRow(r, "move", r.measure(6, (*rival).move))
		report.addRow(r, "deletion", r.measure(6, (*rival).expunge))
	})
	t.Run("large", func(t *testing.T) {
		r := startRivals(t, "maildir", 100_000)
		for _, one := range r.all[withReplicator:] {
			one.b.copyHome(one.a.home("ann"), "ann")
		}
		report.addRow(r, "first round after copying the files", r.measureFirstCopy())
		r.logIn()
		r.measureRest()
		report.addRow(r, "new message", r.measure(2, (*rival).deliver))
		report.addRow(r, "flag", r.measure(2, (*rival).flag))
		r.measure(1, func(one *rival) error { return one.session.Create("Empty", nil).Wait() })
		report.addRow(r, "deletion of an empty folder", r.measure(1, func(one *rival) error { return one.session.Delete("Empty").Wait() }))
	})
	t.Run("mdbox", func(t *testing.T) {
		r := startRivals(t, "mdbox", 20_000)
		report.addRow(r, "first copy, mdbox", r.measureFirstCopy())
	})
	t.Run("memory", func(t *testing.T) {
		fmt.Fprintf(&report, "\nReading nine mailboxes of 100,000 messages, the synchronization grew to %d MB.\n", measureMemory(t))
	})

	if !t.Failed() {
		report.save(t)
	}
}

// The systems that are compared.
const (
	singleDovecot = iota
	withReplicator
	withMailraft
)

// costs has the processor time of each system.
type costs [3]time.Duration

type costReport struct{ strings.Builder }

func (c *costReport) addRow(r *rivals, work string, used costs) {
	ratio := ""
	if used[withReplicator] >= 10*time.Millisecond { // the resolution of the kernel's counters
		ratio = fmt.Sprintf("**%.1f**", used[withMailraft].Seconds()/used[withReplicator].Seconds())
	}

	row := fmt.Sprintf("| %s | %d | %d | %d | %d | %s |\n", work, r.messages,
		used[singleDovecot].Milliseconds(), used[withReplicator].Milliseconds(), used[withMailraft].Milliseconds(), ratio)
	fmt.Print(row)
	c.WriteString(row)
}

func (c *costReport) save(t *testing.T) {
	readFirstWord := func(name string, args ...string) string {
		out, err := exec.Command(name, args...).Output()
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return strings.Fields(string(out))[0]
	}
	commit, version := readFirstWord("git", "rev-parse", "--short=8", "HEAD"), readFirstWord("dovecot", "--version")

	old, _ := os.ReadFile(*costPage) // it may be new
	page, _, _ := strings.Cut(string(old), costHeading)
	writeText(t, *costPage, page+costHeading+fmt.Sprintf(costText, "`"+commit+"`", version)+c.String(), 0o644)
}

// rivals are the three systems with the same mailbox. They work at the same time, so that noise hits them alike.
type rivals struct {
	all      [3]*rival
	messages int
}

// rival is one system. The second server of a single Dovecot stays idle.
type rival struct {
	largeSite
	kind     int
	idleLoad float64 // in processors
	session  *mailuser.Session
	lastUID  imap.UID // that an action has used
}

func startRivals(t *testing.T, format string, messages int) *rivals {
	r := &rivals{messages: messages}
	for kind := range r.all {
		r.all[kind] = startRival(t, kind, format)
	}

	source := r.all[singleDovecot].a
	source.writeOldInbox(format, messages, 3000)
	for _, one := range r.all[withReplicator:] {
		one.a.copyHome(source.home("ann"), "ann")
	}
	return r
}

// plainLMTP delivers as a site without mailraft does.
const plainLMTP = `protocols = imap lmtp
service lmtp {
  inet_listener lmtp {
    port = %s
  }
}
protocol lmtp {
  mail_plugins = $mail_plugins sieve
}
`

// startRival starts the servers of a system, which do not replicate yet.
func startRival(t *testing.T, kind int, format string) *rival {
	one := &rival{kind: kind}
	one.users = []string{"ann"}
	start := startUnprepared
	if kind == withMailraft {
		start, one.boundary = startShippedDovecot, startWithOptions(t, loopback.Options{Members: 1})
	}

	site := dovecotSite{format: format, settings: "!include_try DIR/rival.conf\n"}
	one.a, one.b = start(limitScenario(t), t, site), start(limitScenario(t), t, site)
	one.a.addUsers(map[string]string{"ann": ""})
	one.b.addUsers(map[string]string{"ann": ""})
	return one
}

// writeOldInbox gives ann the mail of ten years. size is that of a body, in bytes.
func (d *shippedDovecot) writeOldInbox(format string, messages, size int) {
	dir := filepath.Join(d.home("ann"), "old")
	runCommand(d.t, "mkdir", "-p", dir+"/cur", dir+"/new", dir+"/tmp")

	body := strings.Repeat(strings.Repeat("x", 76)+"\n", size/77)
	for n := range messages {
		received := time.Now().AddDate(0, 0, -2-3650*(messages-n)/messages)
		text := fmt.Sprintf("From: s@sender.example\nSubject: %d\nMessage-ID: <%[1]d@sender.example>\n\n%s", n, body)
		path := fmt.Sprintf("%s/cur/%d.M%dP4242.mail.example.org,S=%d,W=%d:2,S",
			dir, received.Unix(), n, len(text), len(text)+strings.Count(text, "\n"))
		writeText(d.t, path, text, 0o600)
		_ = os.Chtimes(path, received, received)
	}
	runCommand(d.t, "chown", "-R", "65534:65534", dir)

	server := syncPeer{d}
	if format == "maildir" {
		runCommand(d.t, "mv", dir, d.home("ann")+"/Maildir")
	} else {
		server.doveadm("", "import", "-U", "ann", "-u", "ann", "maildir:"+dir, "", "all")
		runCommand(d.t, "rm", "-r", dir)
	}
	server.createFolder("Archive")
	server.doveadm("", "mailbox", "status", "-u", "ann", "messages guid highestmodseq", "*")
}

func (d *shippedDovecot) copyHome(source, user string) {
	runCommand(d.t, "cp", "-aT", source, d.home(user))
}

// measureEach runs a measurement on all systems at once.
func (r *rivals) measureEach(measure func(*rival) time.Duration) (used costs) {
	var running sync.WaitGroup
	for kind, one := range r.all {
		running.Go(func() {
			used[kind] = measure(one)
			one.expectEqualServers()
		})
	}
	running.Wait()
	return used
}

func (r *rivals) measureFirstCopy() costs {
	return r.measureEach(func(one *rival) time.Duration {
		began := time.Now()
		one.startReplication()
		before := one.readProcessorTime()
		one.awaitCopy(began)
		used := one.readProcessorTime() - before

		if one.kind == withReplicator { // the first server has failed to reach the second one, and would pause for minutes
			syncPeer{one.a}.doveadm("", "replicator", "replicate", "-p", "high", "ann")
			one.awaitIdle()
		}
		return used
	})
}

// measureRest returns what a second without work costs. Later measurements subtract that.
func (r *rivals) measureRest() costs {
	return r.measureEach(func(one *rival) time.Duration {
		one.idleLoad = one.measureLoad(20 * time.Second)
		return time.Duration(one.idleLoad * float64(time.Second))
	})
}

// measure returns the mean cost of an action, until its system is at rest again.
func (r *rivals) measure(repeats int, act func(*rival) error) costs {
	return r.measureEach(func(one *rival) time.Duration {
		began, before := time.Now(), one.readProcessorTime()
		for range repeats {
			actedAt := time.Now()
			if err := act(one); err != nil {
				one.a.t.Error(err)
			}
			one.awaitCopy(actedAt)
		}

		idle := time.Duration(one.idleLoad * float64(time.Since(began)))
		return max(one.readProcessorTime()-before-idle, 0) / time.Duration(repeats)
	})
}

// logIn opens the sessions, and gets the work of the first login and delivery out of the way.
func (r *rivals) logIn() {
	r.measure(1, func(one *rival) (err error) {
		if one.session, err = one.a.logIn("ann"); err != nil {
			return err
		}
		if _, err := one.session.Select("INBOX", nil).Wait(); err != nil {
			return err
		}
		return one.deliver()
	})
}

func (one *rival) startReplication() {
	if one.kind == withMailraft {
		one.startSync()
		return
	}

	restart := func(d, other *shippedDovecot) {
		settings := fmt.Sprintf(plainLMTP, portOfAddress(d.lmtp))
		if one.kind == withReplicator {
			settings = fmt.Sprintf(replicatorSettings, portOfAddress(d.doveadm), other.doveadm) + settings
		}
		writeText(d.t, d.dir+"/rival.conf", settings, 0o644)
		d.kill()
		d.awaitClosedPort(d.imap)
		d.launch()
		d.awaitPort(d.lmtp)
	}

	// The replicator that starts last makes the first copy. That is many times cheaper if it runs on the empty server.
	restart(one.a, one.b)
	one.awaitIdle()
	restart(one.b, one.a)
}

// awaitCopy returns when a system has copied the changes since a time, and has nothing left to do.
func (one *rival) awaitCopy(since time.Time) {
	if one.kind == withMailraft {
		for _, user := range one.users {
			one.a.awaitRest(user, since)
		}
		return
	}

	one.awaitIdle()
}

func (one *rival) awaitIdle() {
	one.a.await("the servers are idle", func() error { return errorUnless(one.measureLoad(3*time.Second) == 0) })
}

// expectEqualServers makes sure that a system is not cheap because it has copied nothing.
func (one *rival) expectEqualServers() {
	count := func(d *shippedDovecot) string {
		return syncPeer{d}.doveadm("", "mailbox", "status", "-u", "ann", "messages", "INBOX")
	}
	if onA, onB := count(one.a), count(one.b); onA != onB && one.kind != singleDovecot {
		one.a.t.Errorf("the servers of system %d have %q and %q", one.kind, onA, onB)
	}
}

func (one *rival) deliver() error {
	one.a.deliverByLMTP("ann", "new")
	time.Sleep(15 * time.Second) // mailraft keeps looking for ten seconds after a delivery
	return nil
}

func (one *rival) takeUID() imap.UIDSet {
	one.lastUID++
	return imap.UIDSetNum(one.lastUID)
}

func (one *rival) addFlag(flag imap.Flag) error {
	return one.session.Store(one.takeUID(), &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{flag}}, nil).Close()
}

func (one *rival) flag() error { return one.addFlag(imap.FlagFlagged) }

func (one *rival) move() error {
	_, err := one.session.Move(one.takeUID(), "Archive").Wait()
	return err
}

func (one *rival) expunge() error {
	if err := one.addFlag(imap.FlagDeleted); err != nil {
		return err
	}
	return one.session.Expunge().Close()
}

// measureMemory lets the service compare nine large mailboxes, and returns its peak of resident memory in MB.
func measureMemory(t *testing.T) (peak int) {
	const mailboxes, peakMax = 9, 500

	one := startRival(t, withMailraft, "mdbox")
	one.a.writeOldInbox("mdbox", 100_000, 0)
	one.b.copyHome(one.a.home("ann"), "ann")
	for n := range mailboxes - 1 {
		user := nameUser(n)
		one.users = append(one.users, user)
		for _, d := range []*shippedDovecot{one.a, one.b} {
			d.addUsers(map[string]string{user: ""})
			d.copyHome(d.home("ann"), user)
		}
	}

	// Only three first copies run at a time. These six mailboxes pass for copied ones, so that all nine jobs start at once.
	runCommand(t, "mkdir", "-p", filepath.Dir(one.a.checkpointPath("ann")))
	for _, user := range one.users[3:] {
		const checkpoint = `{"Activation": 1, "Locations": [{"Index": %q, "Mail": %[1]q}, {"Index": %q, "Mail": %[2]q}]}`
		const inbox = "/Maildir/mailboxes/INBOX/dbox-Mails"
		writeText(t, one.a.checkpointPath(user), fmt.Sprintf(checkpoint, one.a.home(user)+inbox, one.b.home(user)+inbox), 0o600)
	}

	began := time.Now()
	one.startReplication()
	one.awaitCopy(began)

	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", one.service.cmd.Process.Pid))
	_, kilobytes, _ := strings.Cut(string(status), "VmHWM:")
	if _, err := fmt.Sscan(kilobytes, &peak); err != nil {
		t.Fatalf("cannot read the memory of the service: %v", err)
	}
	if peak /= 1024; peak >= peakMax {
		t.Errorf("the service has grown to %d MB, want less than %d", peak, peakMax)
	}
	return peak
}
