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
	"mailraft/lab/internal/mailuser"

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

// workload describes the users and their activity in a benchmark.
type workload struct {
	inboxes  []int // message count per inbox
	changes  int
	interval time.Duration // time between changes, across all users
}

var (
	office     = workload{inboxes: []int{200, 370, 600, 890, 1270, 1780, 2520, 3730, 6080, 14_000}, changes: 40, interval: 2 * time.Second}
	largeInbox = workload{inboxes: []int{100_000}, changes: 10, interval: 5 * time.Second}
)

// TestSiteCost compares a mailraft pair with a single Dovecot server and with
// Dovecot 2.3's replicator. Run it with "make site-cost".
func TestSiteCost(t *testing.T) {
	if *costPage == "" {
		t.Skip("run: make site-cost")
	}

	var report costReport
	t.Run("office", func(t *testing.T) {
		r := startDeployments(t, office)
		report.addRow("Office: initial sync", r.measure(1, (*deployment).runInitialSync).total)
		r.runEach((*deployment).logIn)

		change := r.measure(office.changes, (*deployment).work)
		report.addRow("Office: per change", change.total)
		report.addRow("Office: per change, excluding members", change.withoutMembers)
		report.addRow("Office: per change, active server only", change.onActive)

		const seconds = 20
		report.addRow("Office: per idle second", r.measure(seconds, func(*deployment) { time.Sleep(seconds * time.Second) }).total)
		r.expectEqualServers()
	})
	t.Run("large", func(t *testing.T) {
		r, user := startDeployments(t, largeInbox), numberedUser(0)
		r.runEach(func(one *deployment) { one.b.copyHome(one.a.home(user), user) })
		report.addRow("Large inbox: initial sync after copying the files", r.measure(1, (*deployment).runInitialSync).total)
		r.runEach((*deployment).logIn)

		report.addRow("Large inbox: per change", r.measure(largeInbox.changes, (*deployment).work).total)
		r.expectEqualServers()

		peak := measureMemory(t, r[variant{system: singleDovecot, format: "mdbox"}].a.home(user))
		fmt.Fprintf(&report, "\nThe replication service's memory peaked at %d MB while reading nine 100,000-message mailboxes.\n", peak)
	})

	if !t.Failed() {
		report.save(t)
	}
}

// system is one of the site architectures being compared.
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

// variant combines a system with a mailbox format.
type variant struct {
	system system
	format string
}

// costs maps each variant to its CPU time.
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

// deployments holds every variant, each with the same mailboxes. They run
// concurrently so that noise affects them equally.
type deployments map[variant]*deployment

// deployment is a running variant. For singleDovecot, the second server stays idle.
type deployment struct {
	largeSite
	variant
	workload
	officeUsers []*officeUser
}

func startDeployments(t *testing.T, w workload) deployments {
	r := deployments{}
	for _, format := range costFormats {
		for _, system := range costSystems {
			one := startDeployment(t, system, format, len(w.inboxes))
			one.workload, r[one.variant] = w, one
		}
	}

	sources := t.TempDir()
	runCommand(t, "chmod", "755", filepath.Dir(sources), sources)
	for n, messages := range w.inboxes {
		user, maildir := numberedUser(n), filepath.Join(sources, numberedUser(n))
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

// plainLMTP configures delivery for a site without mailraft.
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

// startDeployment starts a variant's servers, without enabling replication yet.
func startDeployment(t *testing.T, s system, format string, users int) *deployment {
	one := &deployment{system: s, format: format}
	start := startUnprepared
	if s == withMailraft {
		defaults := map[string]string{"shadow-resubmit-time-span": "30s", "shadow-heartbeat-frequency": "10s"}
		start, one.boundary = startShippedDovecot, startWithOptions(t, loopback.Options{Members: 2, Witness: true, Params: defaults})
	}

	rules := map[string]string{}
	for n := range users {
		one.users, rules[numberedUser(n)] = append(one.users, numberedUser(n)), ""
	}
	site := dovecotSite{format: format, settings: costQuota + "!include_try DIR/rival.conf\n"}
	one.a, one.b = start(limitScenario(t), t, site), start(limitScenario(t), t, site)
	one.a.addUsers(rules)
	one.b.addUsers(rules)
	return one
}

// writeOldMail creates a Maildir with 20 folders and ten years of mail. The
// newest messages in each folder are unread.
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

// importMail imports a Maildir for a user, and builds the indexes and caches
// that a mailbox in use would have.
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

// runEach calls f for all deployments concurrently.
func (r deployments) runEach(f func(*deployment)) {
	var running sync.WaitGroup
	for _, one := range r {
		running.Go(func() { f(one) })
	}
	running.Wait()
}

// measurement holds the total cost of some work, and two subtotals.
type measurement struct{ total, withoutMembers, onActive costs }

// measure runs work and returns the CPU time per unit.
func (r deployments) measure(units int, work func(*deployment)) measurement {
	var mu sync.Mutex
	m := measurement{total: costs{}, withoutMembers: costs{}, onActive: costs{}}
	r.runEach(func(one *deployment) {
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

// cpuUsage is the CPU time that a deployment has used since it started.
type cpuUsage struct{ total, withoutMembers, onActive time.Duration }

func (one *deployment) readUsage() cpuUsage {
	onA, onB := one.listProcesses()
	if one.system == withMailraft {
		onA, onB = append(onA, one.Members[0].PID()), append(onB, one.Members[1].PID())
	}
	return cpuUsage{total: readTreeTime(slices.Concat(onA, onB)), withoutMembers: one.readCPUTime(), onActive: readTreeTime(onA)}
}

// expectEqualServers ensures that no system looks cheap because it delivered or
// replicated less than it should have.
func (r deployments) expectEqualServers() {
	r.runEach(func(one *deployment) {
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

func (one *deployment) runInitialSync() {
	if one.system == withMailraft {
		one.startSync()
	} else {
		// The replicator that starts last does the initial sync, which is much cheaper
		// if it runs on the empty server.
		one.reloadAsPlainSite(one.a, one.b)
		one.awaitIdle()
		one.reloadAsPlainSite(one.b, one.a)
	}
	one.awaitReplicated()
}

func (one *deployment) reloadAsPlainSite(d, other *shippedDovecot) {
	settings := fmt.Sprintf(plainLMTP, portOfAddress(d.lmtp))
	if one.system == withReplicator {
		settings = fmt.Sprintf(replicatorSettings, portOfAddress(d.doveadm), other.doveadm) + settings
	}
	writeText(d.t, d.dir+"/rival.conf", settings, 0o644)
	syncPeer{d}.doveadm("", "reload") // unlike a restart, this preserves its CPU time counter
	d.awaitPort(d.lmtp)
}

// awaitReplicated waits until all changes have been replicated.
func (one *deployment) awaitReplicated() {
	if one.system == withMailraft {
		one.awaitReport("DB2", "b")
	} else {
		one.awaitIdle()
	}
}

func (one *deployment) awaitIdle() {
	one.a.await("the servers are idle", func() error { return errorUnless(one.measureLoad(3*time.Second) == 0) })
}

// officeUser is a user who works through their inbox, newest message first.
type officeUser struct {
	user    string
	session *mailuser.Session
	nextUID imap.UID
}

// logIn opens two sessions per user and leaves one in IDLE. It then makes a few
// warm-up changes, so that one-time costs aren't measured.
func (one *deployment) logIn() {
	switch one.system {
	case withReplicator: // the first server couldn't reach the second, and would back off for minutes
		syncPeer{one.a}.doveadm("", "replicator", "replicate", "-p", "high", "*")
	case withMailraft:
		one.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	}

	t := one.a.t
	for n, user := range one.users {
		d := &officeUser{user: user, session: one.openInbox(user), nextUID: imap.UID(one.inboxes[n])}
		one.officeUsers = append(one.officeUsers, d)
		if _, err := one.openInbox(user).Idle(); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(one.deliver(d), one.move(d), one.saveSent(d)); err != nil {
			t.Fatal(err)
		}
	}
	one.awaitReplicated()
	one.awaitFollowUpWork()
}

func (one *deployment) openInbox(user string) *mailuser.Session {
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

// work applies the workload's changes, in the same order for every deployment,
// and waits until the system is idle again.
func (one *deployment) work() {
	type change = func(*officeUser) error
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
		if err := mix[k*len(mix)/one.changes](one.officeUsers[n%len(one.officeUsers)]); err != nil {
			one.a.t.Error(err)
		}
	}
	one.awaitFollowUpWork()
}

// awaitFollowUpWork waits for all work triggered by the last change.
func (one *deployment) awaitFollowUpWork() {
	time.Sleep(12 * time.Second) // mailraft keeps polling for ten seconds after a delivery
	one.awaitReplicated()
}

var officeMail = "Subject: new\r\n\r\n" + strings.Repeat(strings.Repeat("x", 76)+"\r\n", 250)

// deliver delivers a message as Postfix would.
func (one *deployment) deliver(d *officeUser) error {
	if one.system == withMailraft {
		return smtp.SendMail(one.Members[0].SMTP, nil, "s@sender.example", []string{d.user}, []byte(officeMail))
	}
	one.a.deliverText(d.user, officeMail)
	return nil
}

func (one *deployment) saveSent(d *officeUser) error {
	return d.session.Save("Sent", []byte(officeMail))
}
func (one *deployment) markRead(d *officeUser) error {
	return d.session.AddFlag(imap.FlagSeen, d.takeUID())
}
func (one *deployment) move(d *officeUser) error   { return d.session.MoveTo("Trash", d.takeUID()) }
func (one *deployment) remove(d *officeUser) error { return d.session.Remove(d.takeUID()) }

func (d *officeUser) takeUID() imap.UID {
	d.nextUID--
	return d.nextUID + 1
}

// measureMemory has the replication service compare nine copies of an mdbox
// home directory, and returns its peak resident memory in MB.
func measureMemory(t *testing.T, home string) (peak int) {
	const mailboxes, maxPeak = 9, 500

	one := startDeployment(t, withMailraft, "mdbox", mailboxes)
	for _, user := range one.users {
		one.a.copyHome(home, user)
		one.b.copyHome(home, user)
	}

	// Only three initial syncs run at a time. Make these six mailboxes look synced,
	// so that all nine jobs start at once.
	runCommand(t, "mkdir", "-p", filepath.Dir(one.a.checkpointPath(one.users[0])))
	for _, user := range one.users[3:] {
		const checkpoint = `{"Activation": 1, "Locations": [{"Index": %q, "Mail": %[1]q}, {"Index": %q, "Mail": %[2]q}]}`
		const inbox = "/Maildir/mailboxes/INBOX/dbox-Mails"
		writeText(t, one.a.checkpointPath(user), fmt.Sprintf(checkpoint, one.a.home(user)+inbox, one.b.home(user)+inbox), 0o600)
	}

	one.runInitialSync()

	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", one.service.cmd.Process.Pid))
	_, kilobytes, _ := strings.Cut(string(status), "VmHWM:")
	if _, err := fmt.Sscan(kilobytes, &peak); err != nil {
		t.Fatalf("cannot read the service's memory usage: %v", err)
	}
	if peak /= 1024; peak >= maxPeak {
		t.Errorf("the service grew to %d MB, want less than %d", peak, maxPeak)
	}
	return peak
}
