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

	writerEvery    = 10 // each tenth user gets and saves mail just before an event, and saves mail after each login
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
	retryTime *= 5 // two processors need minutes to compare all folders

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
	s.followPage()

	c.survive(plannedSwitch, func(_, survivor string) {
		c.measure("Switchover", func() { s.typeCommand(survivor, "mailraft database activate DB1 --copy "+copyOn(survivor)) })
	})
	c.survive(ordinaryReboot, func(active, _ string) {
		c.measure("Reboot", func() { debianHosts(s.t, "", "stop", active) })
		c.measure("Failback after the reboot", func() {
			debianHosts(s.t, "", "start", active)
			s.awaitActive(copyOn(active))
		})
	})
	c.survive(lossOfPower, func(active, _ string) {
		c.measure("Power failure", func() {
			c.startClock() // the sessions only end with the failover
			s.cutPower(active)
		})
		debianHosts(s.t, "", "start", active)
	})
}

// crowd is the users of an office, and the table of their waits.
type crowd struct {
	*site
	programs []*mailProgram
	table    string

	mu       sync.Mutex // also guards the sessions of the programs
	began    time.Time  // when the present outage began; zero before that
	usedThen time.Duration
	closed   int // attempts to log in that have failed in this outage
}

// mailProgram keeps a session open for one user, and remembers the user's mail.
type mailProgram struct {
	t        *testing.T
	user     string
	isWriter bool

	session    *mailuser.Session // nil while the program reconnects
	loggedInAt time.Time

	mu      sync.Mutex // guards the record and the history
	record  mailuser.Record
	history mailuser.History
}

// newCrowd adds the users to both servers, and gives them mail on the first one.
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
		p := &mailProgram{t: s.t, user: fmt.Sprintf("user%d@example.org", n), isWriter: n%writerEvery == 0}
		p.record = maps.Clone(oldMail)
		c.programs = append(c.programs, p)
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

// survive lets an event hit the active server, which also leads, while all users are connected through the other one.
// When the event returns, both servers must be on.
func (c *crowd) survive(name departure, event func(active, survivor string)) {
	c.step(string(name), func() {
		active, survivor := c.awaitStandby()
		c.makeLeader(active)
		defer c.connect(survivor)()
		c.awaitStandby()

		// The passive server probably lacks this mail, and does not know that its UIDs are taken.
		for _, p := range c.programs {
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

// connect starts all mail programs, and returns when they are in.
func (c *crowd) connect(host string) (disconnect func()) {
	disconnect = runInBackground(c.t, func(ctx context.Context) {
		var running sync.WaitGroup
		for _, p := range c.programs {
			running.Go(func() { c.stayConnected(ctx, p, host) })
		}
		running.Wait()
	})

	for _, p := range c.programs {
		c.awaitSession(p)
	}
	return disconnect
}

// stayConnected reconnects whenever the session ends, until ctx does.
func (c *crowd) stayConnected(ctx context.Context, p *mailProgram, host string) {
	for ctx.Err() == nil {
		session, err := p.logIn(host)
		if err != nil {
			p.t.Logf("%s will reconnect: %v", p.user, err)
			c.update(func() { c.closed++ })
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

func (c *crowd) awaitSession(p *mailProgram) (session *mailuser.Session) {
	retry(c.t, func() error {
		if c.update(func() { session = p.session }); session == nil {
			return fmt.Errorf("%s does not get in", p.user)
		}
		return nil
	})
	return session
}

// startClock marks the beginning of an outage, unless it has begun already.
func (c *crowd) startClock() {
	c.update(func() {
		if c.began.IsZero() {
			c.began, c.usedThen = time.Now(), readProcessorTime(c.programs[0].t)
		}
	})
}

// measure causes an outage, waits until each user has a new session, and adds a row to the table.
// The clock starts when the first session ends.
func (c *crowd) measure(event string, cause func()) {
	c.update(func() { c.began, c.closed = time.Time{}, 0 })
	cause()

	retry(c.t, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()

		var waits []time.Duration
		for _, p := range c.programs {
			if c.began.IsZero() || p.session == nil || p.loggedInAt.Before(c.began) {
				return fmt.Errorf("%s has no new session", p.user)
			}
			waits = append(waits, p.loggedInAt.Sub(c.began))
		}

		slices.Sort(waits)
		used := (readProcessorTime(c.t) - c.usedThen) / time.Duration(len(waits))
		row := fmt.Sprintf("| %s | %d | %.1f s | %.1f s | %d ms |\n",
			event, c.closed, waits[len(waits)/2].Seconds(), slices.Max(waits).Seconds(), used.Milliseconds())
		c.t.Log(row)
		c.table += row
		return nil
	})
}

// readProcessorTime returns what all hosts have used since they were created.
func readProcessorTime(t *testing.T) time.Duration {
	out, err := tryDebianHosts("", "processor-time")
	used, parseErr := time.ParseDuration(strings.TrimSpace(out))
	if err := errors.Join(err, parseErr); err != nil {
		t.Error(err)
	}
	return used
}

// audit waits until each user has all mail once.
func (c *crowd) audit() {
	for _, p := range c.programs {
		retry(c.t, func() error { return p.checkMail(c.awaitSession(p)) })
	}
}

// logIn opens the inbox. A writer then saves a message at once, which must not get a UID of the former server.
func (p *mailProgram) logIn(host string) (*mailuser.Session, error) {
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

// addMessage records a new message, which store must put into a folder. If store fails, the message may be there or not.
func (p *mailProgram) addMessage(folder string, store func(text []byte) error) error {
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

func (p *mailProgram) receive(host string) error {
	return p.addMessage("INBOX", func(text []byte) error { return sendPlainly(host, p.user, text) })
}

// save appends a message to a folder, and learns its UID.
func (p *mailProgram) save(session *mailuser.Session) error {
	const name = "Folder1"
	defer session.CloseAfter(loginPatience).Stop()

	return p.addMessage(name, func(text []byte) error {
		if err := session.Save(name, text); err != nil {
			return err
		}
		folder, err := session.ReadFolder(name, mailuser.ReadOptions{})
		p.checkUIDs(folder)
		return err
	})
}

func (p *mailProgram) checkUIDs(folder mailuser.Folder) {
	if err := p.history.CheckUIDs(folder); err != nil {
		p.t.Error(err)
	}
}

// checkMail reads all folders. It returns an error unless each message is in its place, and there only once.
func (p *mailProgram) checkMail(session *mailuser.Session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer session.CloseAfter(loginPatience).Stop()

	mailbox, err := session.ReadMailbox(mailuser.ReadOptions{})
	for _, folder := range mailbox {
		p.checkUIDs(folder)
	}
	if differences := mailuser.Audit(mailbox, p.record); err == nil && differences != nil {
		return fmt.Errorf("the mail of %s differs: %v", p.user, differences)
	}
	return err
}
