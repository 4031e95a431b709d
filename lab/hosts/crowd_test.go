//go:build e2e

package hosts

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/lab/internal/mailuser"
	"mailraft/lab/internal/page"

	"github.com/emersion/go-imap/v2"
)

var (
	isCrowdLarge = flag.Bool("large", false, "run TestCrowd as a benchmark with largeCrowd")
	crowdSize    = flag.Int("users", 0, "number of users in TestCrowd, if not the usual one")
	crowdEvents  = flag.String("events", "restart,switchover,reboot,power,one-core", "events that TestCrowd runs")
	corePercent  = flag.Int("core-percent", 100, "share of its core that the survivor gets in TestCrowd's one-core event")
	hasAdmission = flag.Bool("admission", true, "leave admission control enabled in TestCrowd")
)

// A crowdShape describes a site's users.
type crowdShape struct {
	users, sessionsPerUser    int
	folders, messagesInFolder int
	writerEvery               int // every Nth user receives and saves mail just before an event, and saves mail after each login
}

var (
	smallCrowd = crowdShape{users: 100, sessionsPerUser: 1, folders: 30, messagesInFolder: 5, writerEvery: 10}
	largeCrowd = crowdShape{users: 1000, sessionsPerUser: 2, folders: 8, messagesInFolder: 3, writerEvery: 50}
)

const clientTimeout, reconnectDelay = 100 * time.Second, time.Second

// TestCrowd has every user reconnect at once after a switchover, a
// reboot and a power failure. Their passwords must still work, their mail and
// UIDs must be intact, and the load must not cause another failover. Timings
// aren't asserted. They're printed, with a plain Dovecot restart as the
// baseline, for "Login delays during failover and switchover" in
// docs/development/measurements.md.
//
// With -large, it takes up to two hours and needs an otherwise idle machine.
// To see what admission control prevents, slow the survivor down until logins
// take over 90 seconds in total, and compare with -admission=false:
//
//	-events=one-core -users=300 -core-percent=25
func TestCrowdOnDebian12(t *testing.T) { runCrowd(t, "bookworm") }
func TestCrowdOnDebian13(t *testing.T) { runCrowd(t, "trixie") }

func runCrowd(t *testing.T, release string) {
	events := strings.Split(*crowdEvents, ",")
	for _, event := range events {
		if all := flag.Lookup("events").DefValue; !slices.Contains(strings.Split(all, ","), event) {
			t.Fatalf("unknown event %q; choose from %s", event, all)
		}
	}

	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	// Two processors need minutes to compare all folders, and none to spare for polling.
	retryTimeout *= 5
	if *isCrowdLarge {
		retryTimeout, retryInterval = 30*time.Minute, time.Second
	}

	s := newSite(t)
	s.build()
	c := newCrowd(s, release == "bookworm")
	defer func() { fmt.Print("\n" + c.table + "\n" + c.notes) }()

	disconnect := c.connect("host1")
	c.audit()
	if slices.Contains(events, "restart") {
		c.measure("Dovecot restart without mailraft", func() { s.typeCommand("host1", "systemctl restart dovecot") })
	}
	disconnect()

	// This is "Seed large Maildirs with rsync" in docs/pair/host-setup.md, with tar in place of rsync.
	s.runScript("host1", "doveadm mailbox status -A 'uidnext guid' '*'")
	files := debianHosts(t, "", "run", "host1", "--", "tar", "-c", "-C", "/var/vmail", ".")
	debianHosts(t, files, "run", "host2", "--", "tar", "-x", "-C", "/var/vmail")
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()
	c.isPair = true
	s.typeCommand("host1", "mailraft database set DB1 --test-mailbox carl@example.org")
	s.typeCommand("host1", "systemctl show --property=TasksMax dovecot | grep infinity")

	if slices.Contains(events, "switchover") {
		c.survive(switchover, 1, func(_, survivor string) {
			c.measure("Switchover", func() { s.typeCommand(survivor, "mailraft database activate DB1 --copy "+copyOn(survivor)) })
		})
	}
	if slices.Contains(events, "reboot") {
		c.survive(ordinaryReboot, 2, c.reboot)
	}
	if slices.Contains(events, "power") {
		c.survive(powerFailure, 1, func(active, _ string) { c.crash("Power failure", active) })
	}
	if slices.Contains(events, "one-core") {
		c.survive("One core per server", 1, c.crashWithOneCore)
	}
}

func (c *crowd) reboot(active, _ string) {
	c.measure("Reboot", func() { debianHosts(c.t, "", "stop", active) })
	c.measure("Failback after the reboot", func() {
		debianHosts(c.t, "", "start", active)
		c.awaitActive(copyOn(active))
	})

	log := c.typeCommand(active, "journalctl --no-pager -o short-precise --boot=-1 -u mailraft-handover")
	if c.t.Log(log); !strings.Contains(log, "switchover completed") {
		c.whole.Error("the handover has failed")
	}
}

func (c *crowd) crashWithOneCore(active, survivor string) {
	c.giveOneCoreEach(active, survivor)
	event := "Power failure, one core per server"
	if *corePercent < 100 {
		event += fmt.Sprintf(", slowed to %d%%", *corePercent)
		defer c.slowFirstCore(*corePercent)()
	}

	c.crash(event, active)
	c.expectOneCore(active)
	if *hasAdmission {
		c.expectAdmission(survivor)
	}
}

// A crowd simulates an office full of users and tabulates their login delays.
type crowd struct {
	*site
	crowdShape
	whole        *testing.T    // gets the errors that needn't stop the remaining events
	clients      []*mailClient // one for each user
	sessions     []*crowdSession
	entrance     string // the host that the clients connect to
	isPair       bool   // mailraft has been installed
	table, notes string

	mu           sync.Mutex // also guards the elements of sessions
	began        time.Time  // start of the current outage; zero until it starts
	startCPUTime time.Duration
	failedLogins map[string]int // failed login attempts during this outage, by error
}

// A crowdSession is a connection that one of a user's devices keeps open.
type crowdSession struct {
	client *mailClient
	isMain bool // the user's other sessions only wait in IDLE

	current    *mailuser.Session // nil while reconnecting
	loggedInAt time.Time
}

// A mailClient tracks the mail that one user should have.
type mailClient struct {
	t        *testing.T
	user     string
	isWriter bool
	main     *crowdSession

	mu      sync.Mutex // guards record and history
	record  mailuser.Record
	history mailuser.History
}

// newCrowd adds the users to both servers and creates their mail on the first.
func newCrowd(s *site, isDovecot23 bool) *crowd {
	const header = "| Event | Failed login attempts | Half logged in | All logged in | CPU time per user | Longest mail delay |\n" +
		"|---|--:|--:|--:|--:|--:|\n"
	c := &crowd{site: s, crowdShape: smallCrowd, whole: s.t, table: header, failedLogins: map[string]int{}}
	// Also without mailraft, each session with TLS keeps a login process, of which Dovecot allows only 100.
	limits := fmt.Sprintf("service imap-login {\n process_limit = %d\n}\n", 100+cmp.Or(*crowdSize, c.users))
	if *isCrowdLarge {
		c.crowdShape, limits = largeCrowd, page.Read(s.t, "pair/capacity").Block("default_client_limit")
	}
	if isDovecot23 {
		limits = strings.Replace(limits, "restart_request_count = unlimited", "service_count = 0", 1)
	}
	c.users = cmp.Or(*crowdSize, c.users)

	oldMail := mailuser.Record{}
	script := "set -e; mkdir -p model/Maildir; cd model/Maildir\n"
	for n := range c.folders {
		folder, dir := fmt.Sprint("Folder", n), fmt.Sprint(".Folder", n)
		switch {
		case n == 0 && isDovecot23:
			folder, dir = "INBOX", "."
		case n == 0:
			folder, dir = "INBOX", ".INBOX" // with the settings of this site, it has a directory like other folders
		}
		script += "mkdir -p " + dir + "/{cur,new,tmp}\n"
		for range c.messagesInFolder {
			script += fmt.Sprintf("printf 'Subject: #%d\\n\\nHello\\n' >%s/cur/%[1]d.old:2,\n", len(oldMail), dir)
			oldMail[len(oldMail)] = mailuser.Expectation{Places: mailuser.In(folder)}
		}
	}

	var users, rows []string
	for n := range c.users {
		p := &mailClient{t: s.t, user: fmt.Sprintf("user%d@example.org", n), isWriter: n%c.writerEvery == 0}
		p.record = maps.Clone(oldMail)
		p.main = &crowdSession{client: p, isMain: true}
		c.clients, c.sessions = append(c.clients, p), append(c.sessions, p.main)
		for range c.sessionsPerUser - 1 {
			c.sessions = append(c.sessions, &crowdSession{client: p})
		}
		users, rows = append(users, p.user), append(rows, fmt.Sprintf("('%s', '%s', '1G')", p.user, usersPassword))
	}

	for _, host := range s.mailboxHosts() {
		s.runScript(host, "sqlite3 -cmd '.timeout 10000' /etc/mail.db <<END\ninsert into users values "+strings.Join(rows, ", ")+";\nEND")
		s.writeFile(host, "/etc/dovecot/conf.d/99-crowd.conf", limits)
		// The hosts share the kernel's inotify limit for each uid, so don't use up that of a system account.
		s.typeCommand(host, "systemctl stop dovecot && usermod --uid 35000 vmail && systemctl start dovecot")
	}

	s.runScript("host1", script+`find . -type f -exec touch -d 'last year' {} +; chown -R vmail: ..
		for user in `+strings.Join(users, " ")+`; do cp -a .. /var/vmail/$user; done`)
	return c
}

// survive makes the active server the leader, connects all users through the
// other server, and runs event, which should cause the given number of
// activations. Both servers must be running again when event returns.
func (c *crowd) survive(name disruption, activations uint64, event func(active, survivor string)) {
	c.step(string(name), func() {
		active, survivor := c.awaitStandby()
		c.makeLeader(active)
		defer c.connect(survivor)()
		c.awaitStandby()

		// The passive server probably lacks this mail, and does not know that its UIDs are taken.
		for _, p := range c.clients {
			if p.isWriter {
				_, sendErr := p.receive(survivor)
				_, saveErr := p.save(c.awaitSession(p))
				if err := errors.Join(sendErr, saveErr); err != nil {
					c.t.Fatal(err)
				}
			}
		}

		if !*hasAdmission {
			c.typeCommand(survivor, "rm -f /run/mailraft-admission.sock") // HAProxy lifts the limit
		}
		before := c.readActivation()
		began := time.Now()
		event(active, survivor)
		_, passive := c.awaitStandby()
		c.addNote("%s: the standby was ready again after %.0f s.", name, time.Since(began).Seconds())

		if got := c.readActivation() - before; got != activations {
			c.whole.Errorf("%s: %d activations, want %d", name, got, activations)
		}
		c.auditStandby(passive)
		c.audit()
	})
}

// connect starts all the clients and waits until they've logged in.
func (c *crowd) connect(host string) (disconnect func()) {
	c.entrance = host
	disconnect = runInBackground(c.t, func(ctx context.Context) {
		var running sync.WaitGroup
		for _, session := range c.sessions {
			running.Go(func() { c.stayConnected(ctx, session, host) })
		}
		running.Wait()
	})

	for _, session := range c.sessions {
		c.awaitLogIn(session)
	}
	return disconnect
}

// stayConnected reconnects whenever the session closes or a login times out,
// until ctx is done.
func (c *crowd) stayConnected(ctx context.Context, s *crowdSession, host string) {
	for ctx.Err() == nil {
		session, err := s.client.logIn(host, s.isMain)
		if err != nil {
			c.update(func() { c.failedLogins[socketAddress.ReplaceAllString(err.Error(), "")]++ })
			time.Sleep(reconnectDelay)
			continue
		}
		c.update(func() { s.current, s.loggedInAt = session, time.Now() })

		select {
		case <-session.Closed():
			c.startClock()
		case <-ctx.Done():
			session.Close()
		}
		c.update(func() { s.current = nil })
	}
}

// socketAddress matches the part of an error that differs for each connection.
var socketAddress = regexp.MustCompile(`\S+->\S+ `)

func (c *crowd) update(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *crowd) awaitSession(p *mailClient) *mailuser.Session { return c.awaitLogIn(p.main) }

func (c *crowd) awaitLogIn(s *crowdSession) (session *mailuser.Session) {
	retry(c.t, func() error {
		if c.update(func() { session = s.current }); session == nil {
			return fmt.Errorf("%s does not get in", s.client.user)
		}
		return nil
	})
	return session
}

// startClock records the start of an outage, unless it's already been recorded.
func (c *crowd) startClock() {
	c.update(func() {
		if c.began.IsZero() {
			c.began, c.startCPUTime = time.Now(), readCPUTime(c.clients[0].t)
		}
	})
}

// measure causes an outage while mail is arriving, waits until every session has
// been reopened, and adds a row to the table. The clock starts when the first
// session closes.
func (c *crowd) measure(event string, cause func()) {
	c.update(func() { c.began, c.failedLogins = time.Time{}, map[string]int{} })
	stopMail := func() []time.Duration { return nil }
	if c.isPair { // without mailraft, Postfix could defer a message for minutes
		stopMail = c.trickleMail()
	}
	cause()

	var waits []time.Duration
	retry(c.t, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()

		waits = nil
		for _, s := range c.sessions {
			if !c.began.IsZero() && s.current != nil && s.loggedInAt.After(c.began) {
				waits = append(waits, s.loggedInAt.Sub(c.began))
			}
		}
		if len(waits) < len(c.sessions) {
			return fmt.Errorf("only %d sessions are back; failed logins: %v", len(waits), c.failedLogins)
		}
		return nil
	})
	used := (readCPUTime(c.t) - c.startCPUTime) / time.Duration(c.users)
	slices.Sort(waits)
	mailDelay := slices.Max(append(stopMail(), 0))

	c.update(func() {
		failed := 0
		for reason, count := range c.failedLogins {
			c.t.Logf("%d logins have failed: %s", count, reason)
			failed += count
		}
		row := fmt.Sprintf("| %s | %d | %.1f s | %.1f s | %d ms | %.0f s |\n",
			event, failed, waits[len(waits)/2].Seconds(), slices.Max(waits).Seconds(), used.Milliseconds(), mailDelay.Seconds())
		c.t.Log(row)
		c.table += row
	})
}

func (c *crowd) addNote(format string, args ...any) {
	c.t.Logf(format, args...)
	c.notes += fmt.Sprintf(format+"\n", args...)
}

// readCPUTime returns the total CPU time used by all hosts since they were created.
func readCPUTime(t *testing.T) time.Duration {
	out, err := tryDebianHosts("", "processor-time")
	used, parseErr := time.ParseDuration(strings.TrimSpace(out))
	if err := errors.Join(err, parseErr); err != nil {
		t.Error(err)
	}
	return used
}

// audit waits until every user has exactly one copy of each message.
func (c *crowd) audit() {
	for _, p := range c.clients {
		retry(c.t, func() error { return p.checkMail(c.awaitSession(p)) })
	}
}

// logIn opens the inbox. A writer's main session then saves a message
// immediately, which must not reuse a UID assigned by the previously active
// server.
func (p *mailClient) logIn(host string, isMain bool) (*mailuser.Session, error) {
	session, err := p.openInbox(host)
	if err == nil {
		if !isMain {
			_, err = session.Idle()
		} else if p.isWriter {
			_, err = p.save(session)
		}
		if err != nil {
			session.Close()
		}
	}

	var refusal *imap.Error
	if errors.As(err, &refusal) && refusal.Code == imap.ResponseCodeAuthenticationFailed {
		p.t.Errorf("the password of %s was refused: %v", p.user, err)
	}
	return session, err
}

// openInbox gives each step its own timeout, as mail clients do.
func (p *mailClient) openInbox(host string) (*mailuser.Session, error) {
	server := imapServer(host)
	server.ConnectTimeout, server.LoginTimeout = clientTimeout, clientTimeout
	session, err := server.LogIn(p.user)
	if err != nil {
		return nil, err
	}

	defer session.CloseAfter(clientTimeout).Stop()
	if _, err := session.Select("INBOX", nil).Wait(); err != nil {
		session.Close()
		return nil, fmt.Errorf("select the inbox: %w", err)
	}
	return session, nil
}

// addMessage records a new message, calls store to put it in folder, and returns
// its number. If store fails, the audit accepts the message being either
// present or absent.
func (p *mailClient) addMessage(folder string, store func(text []byte) error) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	number := len(p.record)
	p.record[number] = mailuser.Expectation{Match: mailuser.Unknown}
	err := store(fmt.Appendf(nil, "Subject: #%d\r\n\r\nHello\r\n", number))
	if err == nil {
		p.record[number] = mailuser.Expectation{Places: mailuser.In(folder)}
	}
	return number, err
}

func (p *mailClient) receive(host string) (number int, err error) {
	return p.addMessage("INBOX", func(text []byte) error { return sendWithoutTLS(host, p.user, text) })
}

// save appends a message to a folder and records its UID.
func (p *mailClient) save(session *mailuser.Session) (number int, err error) {
	const name = "Folder1"
	defer session.CloseAfter(loginTimeout).Stop()

	return p.addMessage(name, func(text []byte) error {
		if err := session.Save(name, text); err != nil {
			return err
		}
		folder, err := session.ReadFolder(name, mailuser.ReadOptions{})
		p.checkUIDs(folder)
		return err
	})
}

func (p *mailClient) checkUIDs(folder mailuser.Folder) {
	if err := p.history.CheckUIDs(folder); err != nil {
		p.t.Error(err)
	}
}

// checkMail reads all folders, and returns an error unless each message appears
// exactly once, in the expected folder.
func (p *mailClient) checkMail(session *mailuser.Session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer session.CloseAfter(loginTimeout).Stop()

	mailbox, err := session.ReadMailbox(mailuser.ReadOptions{})
	for _, folder := range mailbox {
		p.checkUIDs(folder)
	}
	if differences := mailuser.Audit(mailbox, p.record); err == nil && differences != nil {
		return fmt.Errorf("the mail of %s differs: %v", p.user, differences)
	}
	return err
}
