//go:build e2e

package hosts

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/lab/mailuser"

	"github.com/emersion/go-imap/v2"
)

var crowdSize = flag.Int("users", 100, "number of users in TestCrowd")

const (
	crowdFolders, messagesInFolder = 30, 5

	writerEvery    = 10 // every tenth user receives and saves mail just before an event, and saves mail after each login
	reconnectDelay = time.Second
)

// TestCrowdOnDebian13 has every user reconnect at once after a switchover, a
// reboot and a power failure. Their passwords must still work, and their mail
// and UIDs must be intact. Timings aren't asserted. They're printed, with a
// plain Dovecot restart as the baseline, for
// "Login delays during failover and switchover" in docs/development/measurements.md.
func TestCrowdOnDebian13(t *testing.T) {
	t.Setenv("DEBIAN_RELEASE", "trixie")
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	retryTimeout *= 5 // two processors need minutes to compare all folders

	s := newSite(t)
	s.build()
	c := newCrowd(s)
	defer func() { fmt.Print("\n" + c.table + "\n") }()

	disconnect := c.connect("host1")
	c.audit()
	c.measure("Dovecot restart without mailraft", func() { s.typeCommand("host1", "systemctl restart dovecot") })
	disconnect()

	// This is "Seed large Maildirs with rsync" in docs/install/behind-postfix.md, with tar in place of rsync.
	s.runScript("host1", "doveadm mailbox status -A 'uidnext guid' '*'")
	files := debianHosts(t, "", "run", "host1", "--", "tar", "-c", "-C", "/var/vmail", ".")
	debianHosts(t, files, "run", "host2", "--", "tar", "-x", "-C", "/var/vmail")
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()

	c.survive(switchover, func(_, survivor string) {
		c.measure("Switchover", func() { s.typeCommand(survivor, "mailraft database activate DB1 --copy "+copyOn(survivor)) })
	})
	c.survive(ordinaryReboot, func(active, _ string) {
		c.measure("Reboot", func() { debianHosts(s.t, "", "stop", active) })
		c.measure("Failback after the reboot", func() {
			debianHosts(s.t, "", "start", active)
			s.awaitActive(copyOn(active))
		})
	})
	c.survive(powerFailure, func(active, _ string) {
		c.measure("Power failure", func() {
			c.startClock() // the sessions only end with the failover
			s.cutPower(active)
		})
		debianHosts(s.t, "", "start", active)
	})
}

// A crowd simulates an office full of users and tabulates their login delays.
type crowd struct {
	*site
	clients []*mailClient
	table   string

	mu           sync.Mutex // also guards the clients' sessions
	began        time.Time  // start of the current outage; zero until it starts
	startCPUTime time.Duration
	failedLogins int // failed login attempts during this outage
}

// A mailClient keeps a session open for one user and tracks the mail that the
// user should have.
type mailClient struct {
	t        *testing.T
	user     string
	isWriter bool

	session    *mailuser.Session // nil while reconnecting
	loggedInAt time.Time

	mu      sync.Mutex // guards record and history
	record  mailuser.Record
	history mailuser.History
}

// newCrowd adds the users to both servers and creates their mail on the first.
func newCrowd(s *site) *crowd {
	const header = "| Event | Failed login attempts | Half logged in | All logged in | CPU time per user |\n|---|--:|--:|--:|--:|\n"
	c := &crowd{site: s, table: header}
	oldMail := mailuser.Record{}
	script := "set -e; mkdir -p model/Maildir; cd model/Maildir\n"
	for n := range crowdFolders {
		folder := fmt.Sprint("Folder", n)
		if n == 0 {
			folder = "INBOX" // with the settings of this site, it has a directory like other folders
		}
		script += "mkdir -p ." + folder + "/{cur,new,tmp}\n"
		for range messagesInFolder {
			script += fmt.Sprintf("printf 'Subject: #%d\\n\\nHello\\n' >.%s/cur/%[1]d.old:2,\n", len(oldMail), folder)
			oldMail[len(oldMail)] = mailuser.Expectation{Places: mailuser.In(folder)}
		}
	}

	var users, rows []string
	for n := range *crowdSize {
		p := &mailClient{t: s.t, user: fmt.Sprintf("user%d@example.org", n), isWriter: n%writerEvery == 0}
		p.record = maps.Clone(oldMail)
		c.clients = append(c.clients, p)
		users, rows = append(users, p.user), append(rows, fmt.Sprintf("('%s', '%s', '1G')", p.user, usersPassword))
	}

	for _, host := range s.mailboxHosts() {
		s.runScript(host, `sqlite3 -cmd '.timeout 10000' /etc/mail.db "insert into users values `+strings.Join(rows, ", ")+`"`)
		// Also without mailraft, each session with TLS keeps a login process, of which Dovecot allows only 100.
		s.writeFile(host, "/etc/dovecot/conf.d/99-crowd.conf", fmt.Sprintf("service imap-login {\n process_limit = %d\n}\n", 100+len(users)))
		s.typeCommand(host, "doveadm reload")
	}

	s.runScript("host1", script+`find . -type f -exec touch -d 'last year' {} +; chown -R vmail: ..
		for user in `+strings.Join(users, " ")+`; do cp -a .. /var/vmail/$user; done`)
	return c
}

// survive makes the active server the leader, connects all users through the
// other server, and runs event. Both servers must be running again when event
// returns.
func (c *crowd) survive(name disruption, event func(active, survivor string)) {
	c.step(string(name), func() {
		active, survivor := c.awaitStandby()
		c.makeLeader(active)
		defer c.connect(survivor)()
		c.awaitStandby()

		// The passive server probably lacks this mail, and does not know that its UIDs are taken.
		for _, p := range c.clients {
			if p.isWriter {
				if err := errors.Join(p.receive(survivor), p.save(c.awaitSession(p))); err != nil {
					c.t.Fatal(err)
				}
			}
		}

		event(active, survivor)
		c.awaitStandby()
		c.audit()
	})
}

// connect starts all the clients and waits until they've logged in.
func (c *crowd) connect(host string) (disconnect func()) {
	disconnect = runInBackground(c.t, func(ctx context.Context) {
		var running sync.WaitGroup
		for _, p := range c.clients {
			running.Go(func() { c.stayConnected(ctx, p, host) })
		}
		running.Wait()
	})

	for _, p := range c.clients {
		c.awaitSession(p)
	}
	return disconnect
}

// stayConnected reconnects whenever the session closes, until ctx is done.
func (c *crowd) stayConnected(ctx context.Context, p *mailClient, host string) {
	for ctx.Err() == nil {
		session, err := p.logIn(host)
		if err != nil {
			p.t.Logf("%s will reconnect: %v", p.user, err)
			c.update(func() { c.failedLogins++ })
			time.Sleep(reconnectDelay)
			continue
		}
		c.update(func() { p.session, p.loggedInAt = session, time.Now() })

		select {
		case <-session.Closed():
			c.startClock()
		case <-ctx.Done():
			session.Close()
		}
		c.update(func() { p.session = nil })
	}
}

func (c *crowd) update(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *crowd) awaitSession(p *mailClient) (session *mailuser.Session) {
	retry(c.t, func() error {
		if c.update(func() { session = p.session }); session == nil {
			return fmt.Errorf("%s does not get in", p.user)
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

// measure causes an outage, waits until every user has a new session, and adds
// a row to the table. The clock starts when the first session closes.
func (c *crowd) measure(event string, cause func()) {
	c.update(func() { c.began, c.failedLogins = time.Time{}, 0 })
	cause()

	retry(c.t, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()

		var waits []time.Duration
		for _, p := range c.clients {
			if c.began.IsZero() || p.session == nil || p.loggedInAt.Before(c.began) {
				return fmt.Errorf("%s has no new session", p.user)
			}
			waits = append(waits, p.loggedInAt.Sub(c.began))
		}

		slices.Sort(waits)
		used := (readCPUTime(c.t) - c.startCPUTime) / time.Duration(len(waits))
		row := fmt.Sprintf("| %s | %d | %.1f s | %.1f s | %d ms |\n",
			event, c.failedLogins, waits[len(waits)/2].Seconds(), slices.Max(waits).Seconds(), used.Milliseconds())
		c.t.Log(row)
		c.table += row
		return nil
	})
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

// logIn opens the inbox. A writer then saves a message immediately, which must
// not reuse a UID assigned by the previously active server.
func (p *mailClient) logIn(host string) (*mailuser.Session, error) {
	session, err := openInbox(host, p.user)
	if err == nil && p.isWriter {
		if err = p.save(session); err != nil {
			session.Close()
		}
	}

	var refusal *imap.Error
	if errors.As(err, &refusal) && refusal.Code == imap.ResponseCodeAuthenticationFailed {
		p.t.Errorf("the password of %s was refused: %v", p.user, err)
	}
	return session, err
}

// addMessage records a new message and calls store to put it in folder. If
// store fails, the audit accepts the message being either present or absent.
func (p *mailClient) addMessage(folder string, store func(text []byte) error) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	number := len(p.record)
	p.record[number] = mailuser.Expectation{Match: mailuser.Unknown}
	err := store(fmt.Appendf(nil, "Subject: #%d\r\n\r\nHello\r\n", number))
	if err == nil {
		p.record[number] = mailuser.Expectation{Places: mailuser.In(folder)}
	}
	return err
}

func (p *mailClient) receive(host string) error {
	return p.addMessage("INBOX", func(text []byte) error { return sendWithoutTLS(host, p.user, text) })
}

// save appends a message to a folder and records its UID.
func (p *mailClient) save(session *mailuser.Session) error {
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
