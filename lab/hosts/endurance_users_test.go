//go:build e2e

// "No message is lost" means that users find it. This file has the senders, users and mail programs of an endurance run. They
// record what Postfix and Dovecot have confirmed to them, and compare that with the mailboxes.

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
	"mailraft/lab/mailuser"
)

const (
	userCount         = 20
	usersWithPrograms = 4
	fetchEvery        = 30 * time.Second // for each user with mail programs
)

var userFolders = []string{"INBOX", "Archive", "Sent"}

// change is what a user does with a message. Each message is changed at most once, so a mailbox shows whether it has the change.
type change string

const (
	unchanged change = ""
	isRead    change = "read"
	isMoved   change = "moved"
	isDeleted change = "deleted"
	isSaved   change = "saved in Sent"
)

// letter is a message that a user has received or sent.
type letter struct {
	number     int // in its Message-ID
	user       *user
	body       [sha256.Size]byte
	attempts   int  // that have reached the final dot; a sender repeats a message if a power cut destroys its 250
	isAccepted bool // by Postfix
	isReserved bool // for a fault, so the user leaves it alone
	firstSeen  time.Time
	change     change
	confirmed  time.Time // when Dovecot has confirmed the change; zero if the user cannot know whether it was made
}

// users are all users of the site, and the record of their mail.
type users struct {
	t            *testing.T
	all          []*user
	certificates string        // file with those of both servers
	letterEvery  time.Duration // for all users together
	changeEvery  time.Duration // for each user

	mu      sync.Mutex
	letters []*letter        // by number
	history mailuser.History // allows no new UIDVALIDITY, because mbsync would fail then
}

type user struct {
	address  string
	programs string // directory with the caches of mbsync and mpop, or empty if the user has none
}

func newUsers(t *testing.T) *users {
	s := &users{t: t, certificates: filepath.Join(t.TempDir(), "servers.pem")}
	s.letterEvery, s.changeEvery = 500*time.Millisecond, 10*time.Second
	for i := range userCount {
		u := &user{address: fmt.Sprintf("user%d@example.org", i)}
		if i < usersWithPrograms {
			u.programs = t.TempDir()
		}
		s.all = append(s.all, u)
	}
	return s
}

// trust lets mbsync accept the certificate that a server has signed itself.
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

// work sends mail and lets all users work, until ctx ends.
func (s *users) work(ctx context.Context) {
	var running sync.WaitGroup
	for i, u := range s.all {
		running.Go(func() {
			time.Sleep(s.changeEvery * time.Duration(i) / time.Duration(len(s.all)))
			s.useMailbox(ctx, u)
		})
		if u.programs != "" {
			running.Go(func() {
				for range tick(ctx, fetchEvery) {
					_ = s.runPrograms(u) // they fail during a failover; auditEverything runs them once more
				}
			})
		}
	}
	for range tick(ctx, s.letterEvery) {
		running.Go(func() { s.send(s.all[rand.IntN(len(s.all))]) })
	}
	running.Wait()
}

// tick yields at each interval until ctx ends.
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

// writeLetter records a new letter, and returns its text.
func (s *users) writeLetter(u *user, c change) (*letter, []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	text := bench.RealMail(len(s.letters))
	l := &letter{number: len(s.letters), user: u, body: hashBody(text), change: c}
	s.letters = append(s.letters, l)
	return l, text
}

func hashBody(text []byte) [sha256.Size]byte {
	_, body, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	return sha256.Sum256(body)
}

// update changes or reads the record under its lock.
func (s *users) update(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// send sends a new letter to a user. Like a mail server, it tries the other MX after a failure.
func (s *users) send(u *user) {
	l, text := s.writeLetter(u, unchanged)
	var err error
	for attempt := range 100 {
		if err = s.sendTo(servers[(l.number+attempt)%2].host, l, text); err == nil {
			s.update(func() { l.isAccepted = true })
			return
		}
		time.Sleep(time.Second)
	}
	s.t.Errorf("no server accepts #%d: %v", l.number, err)
}

func (s *users) sendTo(host string, l *letter, text []byte) error {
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
	s.update(func() { l.attempts++ })
	if err := data.Close(); err != nil {
		return err
	}
	_ = c.Quit() // the letter is accepted already
	return nil
}

// logIn connects to the HAProxy of either server, as a mail program does with a name that has both addresses.
func (u *user) logIn() (*mailuser.Session, error) {
	server := reachIMAP(servers[rand.IntN(2)].host)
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

// useMailbox keeps a session open, and changes one message at each interval, until ctx ends.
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
	l, uid := s.claimLetter(inbox, kind)
	switch {
	case l == nil:
		var text []byte
		l, text = s.writeLetter(u, isSaved)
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

// claimLetter records that the newest unchanged message gets a change. It returns nil if there is none, or for isSaved.
func (s *users) claimLetter(inbox mailuser.Folder, kind change) (*letter, imap.UID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range slices.Backward(inbox.Messages) {
		if l := s.letters[m.Number]; kind != isSaved && l.isFree() {
			l.change = kind
			return l, m.UID
		}
	}
	return nil, 0
}

// isFree reports whether the user has the letter exactly once, and may still change it.
func (l *letter) isFree() bool {
	return l.change == unchanged && !l.isReserved && l.isAccepted && l.attempts == 1 && !l.firstSeen.IsZero()
}

// reserveLetter waits for a letter in a user's inbox that will stay there, and returns its number.
func (s *users) reserveLetter(u *user) (number int) {
	retry(s.t, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		number = slices.IndexFunc(s.letters, func(l *letter) bool { return l.user == u && l.isFree() })
		if number < 0 {
			return fmt.Errorf("%s has no unchanged message", u.address)
		}
		s.letters[number].isReserved = true
		return nil
	})
	return number
}

// listFolder selects a folder, and returns it. It fails the test if a UID has named another message before, or if
// the folder has a message twice.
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
		l := s.letters[m.Number]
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

// read returns the folders of a user on the active server. It waits until the user can log in.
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

// expectMail returns the record of a user, with the expectation of each letter. The caller must hold the lock.
func (s *users) expectMail(u *user, expect func(*letter) mailuser.Expectation) mailuser.Record {
	record := mailuser.Record{}
	for _, l := range s.letters {
		if l.user == u {
			record[l.number] = expect(l)
		}
	}
	return record
}

// audit compares the active server with all that users had seen or done before a time, and describes the changes that it lacks.
// It fails the test if a message is gone that its user has left in the inbox. Users may go on working meanwhile.
func (s *users) audit(before time.Time) (missing []string) {
	for _, u := range s.all {
		mailbox := s.read(u, mailuser.ReadOptions{})

		s.mu.Lock()
		record := s.expectMail(u, func(l *letter) mailuser.Expectation { return l.expectAt(before) })
		for _, d := range mailuser.Audit(mailbox, record) {
			l := s.letters[d.Number]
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

// afterChange says where a message is after each change.
var afterChange = map[change]mailuser.Expectation{
	isRead:    {Places: []mailuser.Place{{Folder: "INBOX", IsRead: true}}},
	isMoved:   {Match: mailuser.AnyFlags, Places: mailuser.In("Archive")},
	isSaved:   {Match: mailuser.AnyFlags, Places: mailuser.In("Sent")},
	isDeleted: {},
}

// expectAt returns what the user knew about the letter before a time.
func (l *letter) expectAt(before time.Time) mailuser.Expectation {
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

func (l *letter) staysInInbox() bool { return l.change == unchanged || l.change == isRead }

// expectIfAccepted demands a letter that Postfix has accepted and that the user has not deleted, even if the user has never seen it.
func (l *letter) expectIfAccepted() mailuser.Expectation {
	if l.isAccepted && l.change != isDeleted {
		return mailuser.Expectation{Match: mailuser.Somewhere}
	}
	return mailuser.Expectation{Match: mailuser.Unknown}
}

// auditEverything checks the mailboxes byte for byte, and the caches of the mail programs. No mail may be on its way.
func (s *users) auditEverything() {
	if missing := s.audit(time.Now()); missing != nil {
		s.t.Errorf("these changes are missing at the end: %q", missing)
	}

	for _, u := range s.all {
		mailbox := s.read(u, mailuser.ReadOptions{WithText: true})
		s.update(func() {
			for _, d := range mailuser.Audit(mailbox.Without("Sent"), s.expectMail(u, (*letter).expectIfAccepted)) {
				s.t.Errorf("%s %v; Postfix has accepted it", u.address, d)
			}
		})
		if u.programs != "" {
			s.checkPrograms(u, mailbox)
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

// runPrograms lets mbsync and mpop fetch a user's mail from either server. They trust that a UID always names the same message.
func (s *users) runPrograms(u *user) error {
	host := servers[rand.IntN(2)].host
	// mpop 1.4.18 writes without end if its session is closed in the middle of a message, as in a switch.
	// It keeps a list of UIDs for each host, so the list is renamed. Its path is absolute, because mpop changes its directory.
	script := `ulimit -c 0 && ulimit -f 100000 &&
		mkdir -p imap pop/cur pop/new pop/tmp && cat >mbsyncrc && mbsync --quiet --config mbsyncrc all &&
		touch uidls && sed -i "s/ host[12] / $0 /" uidls &&
		mpop --half-quiet --host=$0 --user=$1 --tls=on --tls-starttls=off --tls-certcheck=off --timeout=20 --auth=user \
			--passwordeval='echo secret' --keep=on --only-new=on --uidls-file=$PWD/uidls --delivery=maildir,$PWD/pop`
	cmd := exec.Command("sh", "-c", script, host, u.address)
	cmd.Dir = u.programs
	cmd.Stdin = bytes.NewReader(fmt.Appendf(nil, mbsyncSettings, host, u.address, s.certificates, u.programs))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("the mail programs of %s: %w\n%s", u.address, err, out)
	}
	return nil
}

// checkPrograms checks that mbsync has exactly what the server has, and that mpop has missed nothing in the inbox.
func (s *users) checkPrograms(u *user, mailbox mailuser.Mailbox) {
	retry(s.t, func() error { return s.runPrograms(u) })
	fetched := mailuser.ListMaildir(filepath.Join(u.programs, "pop"))

	for _, folder := range mailbox {
		stored, cached := map[int]int{}, map[int]int{}
		for _, m := range folder.Messages {
			stored[m.Number]++
			if folder.Name == "INBOX" && fetched[m.Number] == nil {
				s.t.Errorf("mpop has missed #%d of %s", m.Number, u.address)
			}
		}

		for number, files := range mailuser.ListMaildir(filepath.Join(u.programs, "imap", folder.Name)) {
			cached[number] = len(files)
		}
		if !maps.Equal(cached, stored) {
			s.t.Errorf("mbsync has in %s of %s\n%v\nand the server\n%v", folder.Name, u.address, cached, stored)
		}
	}
}

// count returns how many messages Postfix has accepted, and how many changes Dovecot has confirmed.
func (s *users) count() (accepted, changes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.letters {
		if l.isAccepted {
			accepted++
		}
		if !l.confirmed.IsZero() {
			changes++
		}
	}
	return accepted, changes
}

// countChanges returns how many changes Dovecot has confirmed in the minute before a time.
func (s *users) countChanges(before time.Time) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.letters {
		if l.confirmed.Before(before) && before.Sub(l.confirmed) < time.Minute {
			n++
		}
	}
	return n
}
