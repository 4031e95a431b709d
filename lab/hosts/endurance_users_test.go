//go:build e2e

// This file simulates the senders, users and mail clients of an endurance run.
// A message is only safe if its user can find it, so we record everything that
// Postfix and Dovecot acknowledge and compare that with the mailboxes.

package hosts

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"mailraft/lab/bench"
	"mailraft/lab/internal/mailuser"
)

const (
	userCount        = 20
	usersWithClients = 4
	fetchEvery       = 30 * time.Second // per user with mail clients
)

var userFolders = []string{"INBOX", "Archive", "Sent"}

// A change is something a user does to a message. Each message is changed at
// most once, so its state in the mailbox shows whether the change survived.
type change string

const (
	unchanged change = ""
	isRead    change = "read"
	isMoved   change = "moved"
	isDeleted change = "deleted"
	isSaved   change = "saved in Sent"
)

// A trackedMessage is a message that a user has received or sent.
type trackedMessage struct {
	number     int // appears in the Message-ID
	user       *user
	body       [sha256.Size]byte
	attempts   int  // attempts that may have been stored; the sender or Postfix retries if the 250 reply is lost
	isAccepted bool // by Postfix
	isReserved bool // set aside for fault injection, so the user leaves it alone
	firstSeen  time.Time
	change     change
	confirmed  time.Time // when Dovecot confirmed the change; zero if the outcome is unknown
}

// users holds all of the site's users and the record of their mail.
type users struct {
	t            *testing.T
	all          []*user
	certificates string        // file containing both servers' certificates
	messageEvery time.Duration // across all users
	changeEvery  time.Duration // per user

	mu           sync.Mutex
	messages     []*trackedMessage // indexed by number
	history      mailuser.History  // forbids UIDVALIDITY changes, which would make mbsync fail
	isRestarting bool              // see duringRestart
}

type user struct {
	address  string
	cacheDir string // cache directory for mbsync and mpop, or empty if the user doesn't run them
}

func newUsers(t *testing.T) *users {
	s := &users{t: t, certificates: filepath.Join(t.TempDir(), "servers.pem")}
	s.messageEvery, s.changeEvery = 500*time.Millisecond, 10*time.Second
	for i := range userCount {
		u := &user{address: fmt.Sprintf("user%d@example.org", i)}
		if i < usersWithClients {
			u.cacheDir = t.TempDir()
		}
		s.all = append(s.all, u)
	}
	return s
}

// trust makes mbsync accept a server's self-signed certificate.
func (s *users) trust(certificate string) {
	known, _ := os.ReadFile(s.certificates) // missing at first
	if err := os.WriteFile(s.certificates, append(known, certificate...), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func (s *users) createFolders() {
	for _, u := range s.all {
		retry(s.t, func() error {
			return u.inSession(func(c *mailuser.Session) error {
				for _, folder := range userFolders[1:] {
					c.EnsureFolder(folder)
				}
				_, err := s.list(c, u, mailuser.ReadOptions{})
				return err
			})
		})
	}
}

// work sends mail and simulates user activity until ctx is done.
func (s *users) work(ctx context.Context) {
	var running sync.WaitGroup
	for i, u := range s.all {
		running.Go(func() {
			time.Sleep(s.changeEvery * time.Duration(i) / time.Duration(len(s.all)))
			s.useMailbox(ctx, u)
		})
		if u.cacheDir != "" {
			running.Go(func() {
				for range tick(ctx, fetchEvery) {
					_ = s.runClients(u) // they fail during a failover; auditEverything runs them once more
				}
			})
		}
	}
	for range tick(ctx, s.messageEvery) {
		running.Go(func() { s.send(s.all[rand.IntN(len(s.all))]) })
	}
	running.Wait()
}

// tick yields once per interval until ctx is done.
func tick(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		for ticks := time.Tick(interval); ; {
			select {
			case now := <-ticks:
				if !yield(now) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// newMessage records a new message and returns it along with its text.
func (s *users) newMessage(u *user, c change) (*trackedMessage, []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	text := bench.RealMail(len(s.messages))
	l := &trackedMessage{number: len(s.messages), user: u, body: hashBody(text), change: c}
	s.messages = append(s.messages, l)
	return l, text
}

func hashBody(text []byte) [sha256.Size]byte {
	_, body, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	return sha256.Sum256(body)
}

// update calls f with the lock held.
func (s *users) update(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// duringRestart calls f, which at some point restarts Postfix or Dovecot while
// Postfix delivers directly to Dovecot. A message that's in transit then may
// arrive twice, because it has no stamp. We can't tell which one that is, so the
// caller must check countDuplicates.
func (s *users) duringRestart(f func()) {
	s.update(func() { s.isRestarting = true })
	defer s.update(func() { s.isRestarting = false })
	f()
}

// send sends u a new message. Like a real MTA, it tries the other MX after a failure.
func (s *users) send(u *user) {
	l, text := s.newMessage(u, unchanged)
	var err error
	for attempt := range 100 {
		if err = s.sendTo(servers[(l.number+attempt)%2].host, l, text); err == nil {
			s.update(func() { l.isAccepted = true })
			return
		}
		time.Sleep(time.Second)
	}
	s.t.Errorf("no server accepted #%d: %v", l.number, err)
}

func (s *users) sendTo(host string, l *trackedMessage, text []byte) error {
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(host, "25"), 3*time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
	c, err := smtp.NewClient(conn, host)
	if err != nil {
		return err
	}
	if err := errors.Join(c.Mail("you@example.net"), c.Rcpt(l.user.address)); err != nil {
		return err
	}
	data, err := c.Data()
	if err != nil {
		return err
	}
	if _, err := data.Write(text); err != nil {
		return err
	}
	s.update(func() {
		l.attempts++
		if s.isRestarting {
			l.attempts++
		}
	})
	if err := data.Close(); err != nil {
		return err
	}
	_ = c.Quit() // the message has already been accepted
	return nil
}

// logIn connects to a random server's HAProxy, like a mail client whose server
// name resolves to both addresses.
func (u *user) logIn() (*mailuser.Session, error) {
	server := imapServer(servers[rand.IntN(2)].host)
	server.ConnectTimeout, server.LoginTimeout = 3*time.Second, 20*time.Second
	return server.LogIn(u.address)
}

func (u *user) inSession(f func(*mailuser.Session) error) error {
	c, err := u.logIn()
	if err != nil {
		return err
	}
	defer c.Close()
	defer c.CloseAfter(time.Minute).Stop()
	return f(c)
}

// useMailbox keeps a session open and changes one message per interval, until
// ctx is done.
func (s *users) useMailbox(ctx context.Context, u *user) {
	var c *mailuser.Session
	for range tick(ctx, s.changeEvery) {
		if c == nil {
			c, _ = u.logIn() // nil during a failover
		}
		if c == nil {
			continue
		}
		timeout := c.CloseAfter(20 * time.Second)
		if err := s.changeOne(c, u); err != nil {
			c.Close()
			c = nil
		}
		timeout.Stop()
	}
	if c != nil {
		c.Close()
	}
}

// changeOne saves a sent message, or changes the newest unchanged one in the inbox.
func (s *users) changeOne(c *mailuser.Session, u *user) error {
	inbox, err := s.listFolder(c, u, "INBOX", mailuser.ReadOptions{})
	if err != nil {
		return err
	}
	kind := []change{isRead, isMoved, isDeleted, isSaved}[rand.IntN(4)]
	l, uid := s.claimMessage(inbox, kind)
	switch {
	case l == nil:
		var text []byte
		l, text = s.newMessage(u, isSaved)
		err = c.Save("Sent", text)
	case kind == isRead:
		err = c.AddFlag(imap.FlagSeen, uid)
	case kind == isMoved:
		err = c.MoveTo("Archive", uid)
	case kind == isDeleted:
		err = c.Remove(uid)
	}
	if err == nil {
		s.update(func() { l.confirmed = time.Now() })
	}
	return err
}

// claimMessage assigns a change to the newest unchanged message. It returns nil
// if there is none, or if kind is isSaved.
func (s *users) claimMessage(inbox mailuser.Folder, kind change) (*trackedMessage, imap.UID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range slices.Backward(inbox.Messages) {
		if l := s.messages[m.Number]; kind != isSaved && l.isFree() {
			l.change = kind
			return l, m.UID
		}
	}
	return nil, 0
}

// isFree reports whether the user has exactly one copy of the message and may
// still change it.
func (l *trackedMessage) isFree() bool {
	return l.change == unchanged && !l.isReserved && l.isAccepted && l.attempts == 1 && !l.firstSeen.IsZero()
}

// reserveMessage waits for a message in u's inbox, keeps the user from changing
// it, and returns its number.
func (s *users) reserveMessage(u *user) (number int) {
	retry(s.t, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		number = slices.IndexFunc(s.messages, func(l *trackedMessage) bool { return l.user == u && l.isFree() })
		if number < 0 {
			return fmt.Errorf("%s has no unchanged message", u.address)
		}
		s.messages[number].isReserved = true
		return nil
	})
	return number
}

// listFolder selects a folder and returns its contents. It fails the test if a
// UID has been reused or the folder contains a duplicate.
func (s *users) listFolder(c *mailuser.Session, u *user, name string, options mailuser.ReadOptions) (mailuser.Folder, error) {
	folder, err := c.ReadFolder(name, options)
	switch {
	case errors.Is(err, mailuser.ErrUnnumbered) && options.WithText:
		s.t.Error(err)
	case errors.Is(err, mailuser.ErrUnnumbered): // another session has just removed the message
	case err != nil:
		return folder, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.history.CheckUIDs(folder); err != nil {
		s.t.Error(err)
	}

	counts := map[int]int{}
	for _, m := range folder.Messages {
		l := s.messages[m.Number]
		if counts[m.Number]++; counts[m.Number] > max(l.attempts, 1) || l.user != u {
			s.t.Errorf("%s sees #%d of %s %d times in %s", u.address, m.Number, l.user.address, counts[m.Number], name)
		}
		if options.WithText && hashBody(m.Text) != l.body {
			s.t.Errorf("a message in %s differs from the one that was sent:\n%.2000s", name, m.Text)
		}
		if l.firstSeen.IsZero() {
			l.firstSeen = time.Now()
		}
	}
	return folder, nil
}

// read returns u's folders on the active server, waiting until the user can log in.
func (s *users) read(u *user, options mailuser.ReadOptions) (mailbox mailuser.Mailbox) {
	retry(s.t, func() error {
		return u.inSession(func(c *mailuser.Session) (err error) {
			mailbox, err = s.list(c, u, options)
			return err
		})
	})
	return mailbox
}

func (s *users) list(c *mailuser.Session, u *user, options mailuser.ReadOptions) (mailbox mailuser.Mailbox, err error) {
	for _, name := range userFolders {
		folder, err := s.listFolder(c, u, name, options)
		if err != nil {
			return nil, err
		}
		mailbox = append(mailbox, folder)
	}
	return mailbox, nil
}

// expectMail builds u's record by calling expect for each of the user's
// messages. The caller must hold the lock.
func (s *users) expectMail(u *user, expect func(*trackedMessage) mailuser.Expectation) mailuser.Record {
	record := mailuser.Record{}
	for _, l := range s.messages {
		if l.user == u {
			record[l.number] = expect(l)
		}
	}
	return record
}

// audit compares the active server with everything that users had seen or done
// before the given time, and describes the changes that are missing. It fails
// the test if a message that its user left in the inbox is gone. Users can keep
// working during the audit.
func (s *users) audit(before time.Time) (missing []string) {
	for _, u := range s.all {
		mailbox := s.read(u, mailuser.ReadOptions{})

		s.mu.Lock()
		record := s.expectMail(u, func(l *trackedMessage) mailuser.Expectation { return l.expectAt(before) })
		for _, d := range mailuser.Audit(mailbox, record) {
			l := s.messages[d.Number]
			if d.Fault == mailuser.Foreign || d.Fault == mailuser.Missing && l.staysInInbox() {
				s.t.Error(u.address, d)
				continue
			}
			age := before.Sub(l.confirmed).Round(100 * time.Millisecond)
			missing = append(missing, fmt.Sprintf("#%d of %s, %s %s before", l.number, u.address, l.change, age))
		}
		s.mu.Unlock()
	}
	return missing
}

// afterChange gives a message's expected location after each kind of change.
var afterChange = map[change]mailuser.Expectation{
	isRead:    {Places: []mailuser.Place{{Folder: "INBOX", IsRead: true}}},
	isMoved:   {Match: mailuser.AnyFlags, Places: mailuser.In("Archive")},
	isSaved:   {Match: mailuser.AnyFlags, Places: mailuser.In("Sent")},
	isDeleted: {},
}

// expectAt returns what the user knew about the message before the given time.
func (l *trackedMessage) expectAt(before time.Time) mailuser.Expectation {
	wasSeen := !l.firstSeen.IsZero() && l.firstSeen.Before(before)
	wasChanged := !l.confirmed.IsZero() && l.confirmed.Before(before)
	switch {
	case wasChanged:
		return afterChange[l.change]
	case wasSeen && l.staysInInbox():
		return mailuser.Expectation{Match: mailuser.Somewhere}
	}
	return mailuser.Expectation{Match: mailuser.Unknown}
}

func (l *trackedMessage) staysInInbox() bool { return l.change == unchanged || l.change == isRead }

// expectIfAccepted requires the message to exist if Postfix accepted it and the
// user hasn't deleted it, even if the user never saw it.
func (l *trackedMessage) expectIfAccepted() mailuser.Expectation {
	if l.isAccepted && l.change != isDeleted {
		return mailuser.Expectation{Match: mailuser.Somewhere}
	}
	return mailuser.Expectation{Match: mailuser.Unknown}
}

// auditEverything checks the message bodies byte for byte, as well as the mail
// clients' caches. No mail may be in transit.
func (s *users) auditEverything() {
	if missing := s.audit(time.Now()); missing != nil {
		s.t.Errorf("these changes are missing at the end: %q", missing)
	}

	for _, u := range s.all {
		mailbox := s.read(u, mailuser.ReadOptions{WithText: true})
		s.update(func() {
			for _, d := range mailuser.Audit(mailbox.Without("Sent"), s.expectMail(u, (*trackedMessage).expectIfAccepted)) {
				s.t.Errorf("%s %v; Postfix accepted it", u.address, d)
			}
		})
		if u.cacheDir != "" {
			s.checkClients(u, mailbox)
		}
	}
}

const mbsyncSettings = `IMAPStore server
Host %s
User %s
Pass secret
SSLType IMAPS
CertificateFile %s
AuthMechs LOGIN

MaildirStore cache
Path %[4]s/imap/
Inbox %[4]s/imap/INBOX

Channel all
Far :server:
Near :cache:
Patterns INBOX Archive Sent
Create Near
Expunge Near
SyncState *
`

// runClients fetches u's mail from a random server with mbsync and mpop. Both
// rely on UIDs never being reused.
func (s *users) runClients(u *user) error {
	host := servers[rand.IntN(2)].host
	// mpop 1.4.18 writes endlessly if its session is closed in the middle of a
	// message, as in a switchover. It keeps a UID list per host, so we rename the
	// list. The path must be absolute, because mpop changes its working directory.
	script := `ulimit -c 0 && ulimit -f 100000 &&
		mkdir -p imap pop/cur pop/new pop/tmp && cat >mbsyncrc && mbsync --quiet --config mbsyncrc all &&
		touch uidls && sed -i "s/ host[12] / $0 /" uidls &&
		mpop --half-quiet --host=$0 --user=$1 --tls=on --tls-starttls=off --tls-certcheck=off --timeout=20 --auth=user \
			--passwordeval='echo secret' --keep=on --only-new=on --uidls-file=$PWD/uidls --delivery=maildir,$PWD/pop`
	cmd := exec.Command("sh", "-c", script, host, u.address)
	cmd.Dir = u.cacheDir
	cmd.Stdin = bytes.NewReader(fmt.Appendf(nil, mbsyncSettings, host, u.address, s.certificates, u.cacheDir))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("mail clients of %s: %w\n%s", u.address, err, out)
	}
	return nil
}

// checkClients checks that mbsync's cache matches the server exactly, and that
// mpop hasn't missed anything in the inbox.
func (s *users) checkClients(u *user, mailbox mailuser.Mailbox) {
	retry(s.t, func() error { return s.runClients(u) })
	fetched := mailuser.ListMaildir(filepath.Join(u.cacheDir, "pop"))

	for _, folder := range mailbox {
		stored, cached := map[int]int{}, map[int]int{}
		for _, m := range folder.Messages {
			stored[m.Number]++
			if folder.Name == "INBOX" && fetched[m.Number] == nil {
				s.t.Errorf("mpop missed #%d of %s", m.Number, u.address)
			}
		}

		for number, files := range mailuser.ListMaildir(filepath.Join(u.cacheDir, "imap", folder.Name)) {
			cached[number] = len(files)
		}
		if !maps.Equal(cached, stored) {
			s.t.Errorf("in %s of %s, mbsync has\n%v\nbut the server has\n%v", folder.Name, u.address, cached, stored)
		}
	}
}

// count returns how many messages Postfix has accepted, and how many changes
// Dovecot has confirmed.
func (s *users) count() (accepted, changes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.messages {
		if l.isAccepted {
			accepted++
		}
		if !l.confirmed.IsZero() {
			changes++
		}
	}
	return accepted, changes
}

// countDuplicates returns how many surplus copies the users have.
func (s *users) countDuplicates() (n int) {
	for _, u := range s.all {
		for _, places := range s.read(u, mailuser.ReadOptions{}).Locate() {
			n += len(places) - 1
		}
	}
	return n
}

// countChanges returns how many changes Dovecot confirmed in the minute before
// the given time.
func (s *users) countChanges(before time.Time) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.messages {
		if l.confirmed.Before(before) && before.Sub(l.confirmed) < time.Minute {
			n++
		}
	}
	return n
}
