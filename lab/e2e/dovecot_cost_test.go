//go:build e2e

package e2e

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
	costHeading = "\n## Mailbox replication cost\n"
	costText    = `
Mailbox replication limits a site's capacity before the queue does. This test compares a mailraft pair with a single Dovecot server and with a pair using Dovecot's own replicator. It was run at commit %s with Dovecot %s, with quotas enabled and mail stored in memory.

There are two workloads:

- **Office:** ten users, each with an inbox of 200 to 14,000 messages, 20 folders and an IMAP IDLE session. Together they make one change every two seconds: 35%% deliveries, 30%% flag changes, 15%% moves, 10%% sent messages and 10%% deletions.
- **Large inbox:** one inbox with 100,000 messages and one change every five seconds.

The table shows total CPU time on both servers, in milliseconds, with no idle baseline subtracted. It includes the mailraft members on those servers, but not Postfix, HAProxy or the watchdog. The ratios compare mailraft with the replicator.

| Operation | Maildir: single Dovecot | Maildir: replicator | Maildir: mailraft | Ratio | mdbox: single Dovecot | mdbox: replicator | mdbox: mailraft | Ratio |
|---|--:|--:|--:|--:|--:|--:|--:|--:|
`
)

// workload describes the users of a measurement.
type workload struct {
	inboxes  []int // the number of messages in each
	changes  int
	interval time.Duration // between two changes of all users together
}

var (
	office     = workload{inboxes: []int{200, 370, 600, 890, 1270, 1780, 2520, 3730, 6080, 14_000}, changes: 40, interval: 2 * time.Second}
	largeInbox = workload{inboxes: []int{100_000}, changes: 10, interval: 5 * time.Second}
)

// TestSiteCost compares a pair with a single Dovecot, and with the replicator of Dovecot 2.3. "make site-cost" runs it.
func TestSiteCost(t *testing.T) {
	if *costPage == "" {
		t.Skip("run: make site-cost")
	}

	var report costReport
	t.Run("office", func(t *testing.T) {
		r := startRivals(t, office)
		report.addRow("Office: initial sync", r.measure(1, (*rival).makeFirstCopy).total)
		r.runEach((*rival).logIn)

		change := r.measure(office.changes, (*rival).work)
		report.addRow("Office: per change", change.total)
		report.addRow("Office: per change, excluding members", change.withoutMembers)
		report.addRow("Office: per change, active server only", change.onActive)

		const seconds = 20
		report.addRow("Office: per idle second", r.measure(seconds, func(*rival) { time.Sleep(seconds * time.Second) }).total)
		r.expectEqualServers()
	})
	t.Run("large", func(t *testing.T) {
		r, user := startRivals(t, largeInbox), nameUser(0)
		r.runEach(func(one *rival) { one.b.copyHome(one.a.home(user), user) })
		report.addRow("Large inbox: initial sync after copying the files", r.measure(1, (*rival).makeFirstCopy).total)
		r.runEach((*rival).logIn)

		report.addRow("Large inbox: per change", r.measure(largeInbox.changes, (*rival).work).total)
		r.expectEqualServers()

		peak := measureMemory(t, r[variant{system: singleDovecot, format: "mdbox"}].a.home(user))
		fmt.Fprintf(&report, "\nThe replication service's memory peaked at %d MB while reading nine 100,000-message mailboxes.\n", peak)
	})

	if !t.Failed() {
		report.save(t)
	}
}

// system is one of the ways to run a site that are compared.
type system string

const (
	singleDovecot  system = "one Dovecot"
	withReplicator system = "replicator"
	withMailraft   system = "mailraft"
)

var (
	costSystems = []system{singleDovecot, withReplicator, withMailraft}
	costFormats = []string{"maildir", "mdbox"}
)

// variant is a system with a format of mailboxes.
type variant struct {
	system system
	format string
}

// costs has the processor time of each variant.
type costs map[variant]time.Duration

type costReport struct{ strings.Builder }

func (c *costReport) addRow(work string, used costs) {
	row := "| " + work + " |"
	for _, format := range costFormats {
		milliseconds := func(s system) int64 { return used[variant{system: s, format: format}].Milliseconds() }
		single, replicator, ours := milliseconds(singleDovecot), milliseconds(withReplicator), milliseconds(withMailraft)

		ratio := ""
		if replicator >= 10 { // the resolution of the kernel's counters
			ratio = fmt.Sprintf("**%.1f**", float64(ours)/float64(replicator))
		}
		row += fmt.Sprintf(" %d | %d | %d | %s |", single, replicator, ours, ratio)
	}

	fmt.Println(row)
	c.WriteString(row + "\n")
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

// rivals are all variants, with the same mailboxes. They work at the same time, so that noise hits them alike.
type rivals map[variant]*rival

// rival is a running variant. The second server of a single Dovecot stays idle.
type rival struct {
	largeSite
	variant
	workload
	desks []*desk
}

func startRivals(t *testing.T, w workload) rivals {
	r := rivals{}
	for _, format := range costFormats {
		for _, system := range costSystems {
			one := startRival(t, system, format, len(w.inboxes))
			one.workload, r[one.variant] = w, one
		}
	}

	sources := t.TempDir()
	runCommand(t, "chmod", "755", filepath.Dir(sources), sources)
	for n, messages := range w.inboxes {
		user, maildir := nameUser(n), filepath.Join(sources, nameUser(n))
		writeOldMail(t, maildir, messages)
		for _, format := range costFormats {
			first := r[variant{system: singleDovecot, format: format}].a
			first.importMail(maildir, format, user)
			r[variant{system: withReplicator, format: format}].a.copyHome(first.home(user), user)
			r[variant{system: withMailraft, format: format}].a.copyHome(first.home(user), user)
		}
	}
	return r
}

const costQuota = "mail_plugins = quota\nplugin {\n quota = count\n quota_vsizes = yes\n quota_rule = *:storage=10G\n}\n"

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

// startRival starts the servers of a variant, which do not replicate yet.
func startRival(t *testing.T, s system, format string, users int) *rival {
	one := &rival{variant: variant{system: s, format: format}}
	start := startUnprepared
	if s == withMailraft {
		defaults := map[string]string{"shadow-resubmit-time-span": "30s", "shadow-heartbeat-frequency": "10s"}
		start, one.boundary = startShippedDovecot, startWithOptions(t, loopback.Options{Members: 2, Witness: true, Params: defaults})
	}

	rules := map[string]string{}
	for n := range users {
		one.users, rules[nameUser(n)] = append(one.users, nameUser(n)), ""
	}
	site := dovecotSite{format: format, settings: costQuota + "!include_try DIR/rival.conf\n"}
	one.a, one.b = start(limitScenario(t), t, site), start(limitScenario(t), t, site)
	one.a.addUsers(rules)
	one.b.addUsers(rules)
	return one
}

// writeOldMail writes a Maildir with 20 folders, and the mail of ten years. The newest messages of each folder are unread.
func writeOldMail(t *testing.T, maildir string, inInbox int) {
	const unread = 50
	counts := map[string]int{".": inInbox, ".Sent": min(inInbox/10, 1000), ".Trash": 10}
	for n := range 17 {
		counts[fmt.Sprint(".Project", n)] = 10
	}

	for folder, count := range counts {
		dir := filepath.Join(maildir, folder)
		runCommand(t, "mkdir", "-p", dir+"/cur", dir+"/new", dir+"/tmp")
		for n := range count {
			received := time.Now().AddDate(0, 0, -2-3650*(count-n)/count)
			text := fmt.Sprintf("From: s@sender.example\nSubject: %d\nMessage-ID: <%[1]d%s@sender.example>\n\nHello\n", n, folder)
			path := fmt.Sprintf("%s/cur/%d.M%dP4242.mail%s,S=%d,W=%d:2,",
				dir, received.Unix(), n, folder, len(text), len(text)+strings.Count(text, "\n"))
			if n < count-unread {
				path += "S"
			}
			writeText(t, path, text, 0o600)
			_ = os.Chtimes(path, received, received)
		}
	}
	runCommand(t, "chown", "-R", "65534:65534", maildir)
}

// importMail gives a user the mail of a Maildir, with the indexes and caches of a mailbox that is in use.
func (d *shippedDovecot) importMail(maildir, format, user string) {
	server := syncPeer{d}
	if format == "maildir" {
		runCommand(d.t, "cp", "-al", maildir, d.home(user)+"/Maildir")
	} else {
		server.doveadm("", "import", "-U", user, "-u", user, "maildir:"+maildir, "", "all")
	}
	server.doveadm("", "mailbox", "status", "-u", user, "messages guid highestmodseq vsize", "*")
}

func (d *shippedDovecot) copyHome(source, user string) {
	runCommand(d.t, "cp", "-aT", source, d.home(user))
}

// runEach calls a function for all rivals at once.
func (r rivals) runEach(f func(*rival)) {
	var running sync.WaitGroup
	for _, one := range r {
		running.Go(func() { f(one) })
	}
	running.Wait()
}

// measurement has the costs of some work, and two parts of them.
type measurement struct{ total, withoutMembers, onActive costs }

// measure returns the processor time that some work needs for each of its units.
func (r rivals) measure(units int, work func(*rival)) measurement {
	var mu sync.Mutex
	m := measurement{total: costs{}, withoutMembers: costs{}, onActive: costs{}}
	r.runEach(func(one *rival) {
		before := one.readUsage()
		work(one)
		after := one.readUsage()

		mu.Lock()
		defer mu.Unlock()
		m.total[one.variant] = (after.total - before.total) / time.Duration(units)
		m.withoutMembers[one.variant] = (after.withoutMembers - before.withoutMembers) / time.Duration(units)
		m.onActive[one.variant] = (after.onActive - before.onActive) / time.Duration(units)
	})
	return m
}

// processorUsage is the processor time that a rival has used since its start.
type processorUsage struct{ total, withoutMembers, onActive time.Duration }

func (one *rival) readUsage() processorUsage {
	onA, onB := one.listProcesses()
	if one.system == withMailraft {
		onA, onB = append(onA, one.Members[0].PID()), append(onB, one.Members[1].PID())
	}
	return processorUsage{total: readTreeTime(slices.Concat(onA, onB)), withoutMembers: one.readProcessorTime(), onActive: readTreeTime(onA)}
}

// expectEqualServers makes sure that a system is not cheap because it has delivered or copied less than it should.
func (r rivals) expectEqualServers() {
	r.runEach(func(one *rival) {
		count := func(d *shippedDovecot) string {
			out := syncPeer{d}.doveadm("", "mailbox", "status", "-A", "messages unseen", "INBOX", "Sent", "Trash")
			return strings.Join(slices.Sorted(strings.Lines(out)), "")
		}
		want := count(r[variant{system: singleDovecot, format: one.format}].a)
		if onA, onB := count(one.a), count(one.b); one.system != singleDovecot && (onA != want || onB != want) {
			one.a.t.Errorf("the servers of %v have\n%s\nand\n%s\nwant\n%s", one.variant, onA, onB, want)
		}
	})
}

func (one *rival) makeFirstCopy() {
	if one.system == withMailraft {
		one.startSync()
	} else {
		// The replicator that starts last makes the first copy. That is many times cheaper if it runs on the empty server.
		one.reloadAsPlainSite(one.a, one.b)
		one.awaitIdle()
		one.reloadAsPlainSite(one.b, one.a)
	}
	one.awaitCopy()
}

func (one *rival) reloadAsPlainSite(d, other *shippedDovecot) {
	settings := fmt.Sprintf(plainLMTP, portOfAddress(d.lmtp))
	if one.system == withReplicator {
		settings = fmt.Sprintf(replicatorSettings, portOfAddress(d.doveadm), other.doveadm) + settings
	}
	writeText(d.t, d.dir+"/rival.conf", settings, 0o644)
	syncPeer{d}.doveadm("", "reload") // unlike a restart, this keeps the count of its processor time
	d.awaitPort(d.lmtp)
}

// awaitCopy returns when a system has copied all changes.
func (one *rival) awaitCopy() {
	if one.system == withMailraft {
		one.awaitReport("DB2", "b")
	} else {
		one.awaitIdle()
	}
}

func (one *rival) awaitIdle() {
	one.a.await("the servers are idle", func() error { return errorUnless(one.measureLoad(3*time.Second) == 0) })
}

// desk is the place of a user, who works through the inbox from the newest message.
type desk struct {
	user    string
	session *mailuser.Session
	nextUID imap.UID
}

// logIn opens two sessions for each user, of which one stays in IDLE. Then it gets the work of the first changes out of the way.
func (one *rival) logIn() {
	switch one.system {
	case withReplicator: // the first server has failed to reach the second one, and would pause for minutes
		syncPeer{one.a}.doveadm("", "replicator", "replicate", "-p", "high", "*")
	case withMailraft:
		one.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	}

	t := one.a.t
	for n, user := range one.users {
		d := &desk{user: user, session: one.openInbox(user), nextUID: imap.UID(one.inboxes[n])}
		one.desks = append(one.desks, d)
		if _, err := one.openInbox(user).Idle(); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(one.deliver(d), one.move(d), one.saveSent(d)); err != nil {
			t.Fatal(err)
		}
	}
	one.awaitCopy()
	one.awaitAftermath()
}

func (one *rival) openInbox(user string) *mailuser.Session {
	session, err := mailuser.Server{Addr: one.a.imap, Password: dovecotPassword}.LogIn(user)
	if err == nil {
		one.a.t.Cleanup(func() { session.Close() })
		_, err = session.Select("INBOX", nil).Wait()
	}
	if err != nil {
		one.a.t.Fatal(err)
	}
	return session
}

// work makes the changes of the workload, in the same order for all rivals, and returns when the system is at rest again.
func (one *rival) work() {
	type change = func(*desk) error
	var mix []change
	for _, kind := range []struct {
		change  change
		percent int
	}{{one.deliver, 35}, {one.markRead, 30}, {one.move, 15}, {one.saveSent, 10}, {one.remove, 10}} {
		mix = append(mix, slices.Repeat([]change{kind.change}, kind.percent)...)
	}

	began := time.Now()
	for n, k := range rand.New(rand.NewPCG(1, 1)).Perm(one.changes) {
		time.Sleep(time.Until(began.Add(time.Duration(n) * one.interval)))
		if err := mix[k*len(mix)/one.changes](one.desks[n%len(one.desks)]); err != nil {
			one.a.t.Error(err)
		}
	}
	one.awaitAftermath()
}

// awaitAftermath waits for all work that the last change causes.
func (one *rival) awaitAftermath() {
	time.Sleep(12 * time.Second) // mailraft keeps looking for ten seconds after a delivery
	one.awaitCopy()
}

var officeMail = "Subject: new\r\n\r\n" + strings.Repeat(strings.Repeat("x", 76)+"\r\n", 250)

// deliver does what Postfix would do.
func (one *rival) deliver(d *desk) error {
	if one.system == withMailraft {
		return smtp.SendMail(one.Members[0].SMTP, nil, "s@sender.example", []string{d.user}, []byte(officeMail))
	}
	one.a.deliverText(d.user, officeMail)
	return nil
}

func (one *rival) saveSent(d *desk) error { return d.session.Save("Sent", []byte(officeMail)) }
func (one *rival) markRead(d *desk) error { return d.session.AddFlag(imap.FlagSeen, d.takeUID()) }
func (one *rival) move(d *desk) error     { return d.session.MoveTo("Trash", d.takeUID()) }
func (one *rival) remove(d *desk) error   { return d.session.Remove(d.takeUID()) }

func (d *desk) takeUID() imap.UID {
	d.nextUID--
	return d.nextUID + 1
}

// measureMemory lets the service compare nine copies of a home with an mdbox, and returns its peak of resident memory in MB.
func measureMemory(t *testing.T, home string) (peak int) {
	const mailboxes, peakMax = 9, 500

	one := startRival(t, withMailraft, "mdbox", mailboxes)
	for _, user := range one.users {
		one.a.copyHome(home, user)
		one.b.copyHome(home, user)
	}

	// Only three first copies run at a time. These six mailboxes pass for copied ones, so that all nine jobs start at once.
	runCommand(t, "mkdir", "-p", filepath.Dir(one.a.checkpointPath(one.users[0])))
	for _, user := range one.users[3:] {
		const checkpoint = `{"Activation": 1, "Locations": [{"Index": %q, "Mail": %[1]q}, {"Index": %q, "Mail": %[2]q}]}`
		const inbox = "/Maildir/mailboxes/INBOX/dbox-Mails"
		writeText(t, one.a.checkpointPath(user), fmt.Sprintf(checkpoint, one.a.home(user)+inbox, one.b.home(user)+inbox), 0o600)
	}

	one.makeFirstCopy()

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
