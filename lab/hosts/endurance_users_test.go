//go:build e2e

// "No message is lost" means that users find it. This file has the senders, users and mail programs of an endurance run. They
// record what Postfix and Dovecot have confirmed to them, and compare that with the mailboxes.

package hosts

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"mailraft/lab/bench"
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
	letters []*letter       // by number
	uids    map[uidName]int // the number of the letter that a UID has named
}

type user struct {
	address  string
	programs string // directory with the caches of mbsync and mpop, or empty if the user has none
}

// uidName lacks the UIDVALIDITY, which must never change. mbsync would fail then.
type uidName struct {
	user   *user
	folder string
	uid    imap.UID
}

func newUsers(t *testing.T) *users {
	s := &users{t: t, certificates: filepath.Join(t.TempDir(), "servers.pem"), uids: map[uidName]int{}}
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
			return u.inSession(func(c *imapclient.Client) error {
				for _, folder := range userFolders[1:] {
					_ = c.Create(folder, nil).Wait() // it may exist already
				}
				_, err := s.list(c, u)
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
func (u *user) logIn() (c *imapclient.Client, err error) {
	dialer := &net.Dialer{Timeout: 3 * time.Second}
	config := &tls.Config{InsecureSkipVerify: true} // Debian's Dovecot has signed its own certificate
	conn, err := tls.DialWithDialer(dialer, "tcp", net.JoinHostPort(servers[rand.IntN(2)].host, "993"), config)
	if err != nil {
		return nil, err
	}
	c = imapclient.New(conn, nil)
	defer closeAfter(c, 20*time.Second).Stop()
	if err := c.Login(u.address, "secret").Wait(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// closeAfter ends the wait for a server that has lost its power, unless the caller stops the timer.
func closeAfter(c *imapclient.Client, timeout time.Duration) *time.Timer {
	return time.AfterFunc(timeout, func() { c.Close() })
}

func (u *user) inSession(f func(*imapclient.Client) error) error {
	c, err := u.logIn()
	if err != nil {
		return err
	}
	defer c.Close()
	defer closeAfter(c, time.Minute).Stop()
	return f(c)
}

// useMailbox keeps a session open, and changes one message at each interval, until ctx ends.
func (s *users) useMailbox(ctx context.Context, u *user) {
	var c *imapclient.Client
	for range tick(ctx, s.changeEvery) {
		if c == nil {
			c, _ = u.logIn() // nil during a failover
		}
		if c == nil {
			continue
		}
		timeout := closeAfter(c, 20*time.Second)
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
func (s *users) changeOne(c *imapclient.Client, u *user) error {
	inbox, err := s.listFolder(c, u, "INBOX")
	if err != nil {
		return err
	}
	kind := []change{isRead, isMoved, isDeleted, isSaved}[rand.IntN(4)]
	l, uid := s.claimLetter(inbox, kind)
	addFlag := func(flag imap.Flag) error {
		return c.Store(imap.UIDSetNum(uid), &imap.StoreFlags{Op: imap.StoreFlagsAdd, Silent: true, Flags: []imap.Flag{flag}}, nil).Close()
	}
	switch {
	case l == nil:
		l, err = s.saveSentMail(c, u)
	case kind == isRead:
		err = addFlag(imap.FlagSeen)
	case kind == isMoved:
		_, err = c.Move(imap.UIDSetNum(uid), "Archive").Wait()
	case kind == isDeleted:
		err = errors.Join(addFlag(imap.FlagDeleted), c.UIDExpunge(imap.UIDSetNum(uid)).Close())
	}
	if err == nil {
		s.update(func() { l.confirmed = time.Now() })
	}
	return err
}

// claimLetter records that the newest unchanged message gets a change. It returns nil if there is none, or for isSaved.
func (s *users) claimLetter(inbox []listed, kind change) (*letter, imap.UID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range slices.Backward(inbox) {
		if l := s.letters[m.number]; kind != isSaved && l.isFree() {
			l.change = kind
			return l, m.uid
		}
	}
	return nil, 0
}

// isFree reports whether the user has the letter exactly once, and may still change it.
func (l *letter) isFree() bool {
	return l.change == unchanged && !l.isReserved && l.isAccepted && l.attempts == 1 && !l.firstSeen.IsZero()
}

func (s *users) saveSentMail(c *imapclient.Client, u *user) (*letter, error) {
	l, text := s.writeLetter(u, isSaved)
	command := c.Append("Sent", int64(len(text)), nil)
	_, err := command.Write(text)
	if err := errors.Join(err, command.Close()); err != nil {
		return nil, err
	}
	_, err = command.Wait()
	return l, err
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

// listed is a message in a folder.
type listed struct {
	folder string
	uid    imap.UID
	number int
	isRead bool
}

var numberInID = regexp.MustCompile(`Message-ID: <\w+\.(\d+)@`)

func findNumber(text []byte) (number int, ok bool) {
	match := numberInID.FindSubmatch(text)
	if match == nil {
		return 0, false
	}
	number, err := strconv.Atoi(string(match[1]))
	return number, err == nil
}

// listFolder selects a folder, and returns its messages. It fails the test if a UID has named another message before, or if
// the folder has a message twice.
func (s *users) listFolder(c *imapclient.Client, u *user, folder string) (messages []listed, err error) {
	if status, err := c.Select(folder, nil).Wait(); err != nil || status.NumMessages == 0 {
		return nil, err
	}
	id := &imap.FetchItemBodySection{Specifier: imap.PartSpecifierHeader, HeaderFields: []string{"Message-ID"}, Peek: true}
	options := &imap.FetchOptions{UID: true, Flags: true, BodySection: []*imap.FetchItemBodySection{id}}
	fetched, err := c.Fetch(imap.SeqSet{{Start: 1}}, options).Collect()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	counts := map[int]int{}
	for _, m := range fetched {
		number, ok := findNumber(m.FindBodySection(id))
		if !ok { // another session has just removed it
			continue
		}
		name, l := uidName{user: u, folder: folder, uid: m.UID}, s.letters[number]
		if old, isKnown := s.uids[name]; isKnown && old != number {
			s.t.Errorf("UID %d in %s of %s has named #%d, and now names #%d", m.UID, folder, u.address, old, number)
		}
		s.uids[name] = number
		if counts[number]++; counts[number] > max(l.attempts, 1) || l.user != u {
			s.t.Errorf("%s sees #%d of %s %d times in %s", u.address, number, l.user.address, counts[number], folder)
		}
		if l.firstSeen.IsZero() {
			l.firstSeen = time.Now()
		}
		messages = append(messages, listed{folder: folder, uid: m.UID, number: number, isRead: slices.Contains(m.Flags, imap.FlagSeen)})
	}
	return messages, nil
}

// list returns the messages in all folders of a user, by their number.
func (s *users) list(c *imapclient.Client, u *user) (map[int][]listed, error) {
	all := map[int][]listed{}
	for _, folder := range userFolders {
		messages, err := s.listFolder(c, u, folder)
		if err != nil {
			return nil, err
		}
		for _, m := range messages {
			all[m.number] = append(all[m.number], m)
		}
	}
	return all, nil
}

// audit compares the active server with all that users had seen or done before a time, and describes the changes that it lacks.
// It fails the test if a message is gone that its user has left in the inbox. Users may go on working meanwhile.
func (s *users) audit(before time.Time) (missing []string) {
	for _, u := range s.all {
		var mailbox map[int][]listed
		retry(s.t, func() error {
			return u.inSession(func(c *imapclient.Client) (err error) {
				mailbox, err = s.list(c, u)
				return err
			})
		})
		s.mu.Lock()
		for _, l := range s.letters {
			wasSeen := !l.firstSeen.IsZero() && l.firstSeen.Before(before)
			wasChanged := !l.confirmed.IsZero() && l.confirmed.Before(before)
			switch {
			case l.user != u:
			case wasSeen && (l.change == unchanged || l.change == isRead) && len(mailbox[l.number]) == 0:
				s.t.Errorf("%s has lost #%d", u.address, l.number)
			case wasChanged && !l.change.isShownBy(mailbox[l.number]):
				age := before.Sub(l.confirmed).Round(100 * time.Millisecond)
				missing = append(missing, fmt.Sprintf("#%d of %s, %s %s before", l.number, u.address, l.change, age))
			}
		}
		s.mu.Unlock()
	}
	return missing
}

// isShownBy reports whether the places of a message are those that the change should give.
func (c change) isShownBy(places []listed) bool {
	isOnlyIn := func(folder string) bool { return len(places) == 1 && places[0].folder == folder }
	switch c {
	case isRead:
		return isOnlyIn("INBOX") && places[0].isRead
	case isMoved:
		return isOnlyIn("Archive")
	case isSaved:
		return isOnlyIn("Sent")
	}
	return len(places) == 0
}

// auditEverything checks the mailboxes byte for byte, and the caches of the mail programs. No mail may be on its way.
func (s *users) auditEverything() {
	if missing := s.audit(time.Now()); missing != nil {
		s.t.Errorf("these changes are missing at the end: %q", missing)
	}
	for _, u := range s.all {
		var stored map[string][]int
		retry(s.t, func() error {
			return u.inSession(func(c *imapclient.Client) (err error) {
				stored, err = s.checkBodies(c)
				return err
			})
		})
		for _, l := range s.letters {
			isThere := slices.Contains(stored["INBOX"], l.number) || slices.Contains(stored["Archive"], l.number)
			if l.user == u && l.isAccepted && l.change != isDeleted && !isThere {
				s.t.Errorf("%s lacks #%d, which Postfix has accepted", u.address, l.number)
			}
		}
		if u.programs != "" {
			s.checkPrograms(u, stored)
		}
	}
}

// checkBodies reads all messages of a user, and returns their sorted numbers by folder.
func (s *users) checkBodies(c *imapclient.Client) (map[string][]int, error) {
	stored := map[string][]int{}
	whole := &imap.FetchItemBodySection{Peek: true}
	for _, folder := range userFolders {
		if _, err := c.Select(folder, nil).Wait(); err != nil {
			return nil, err
		}
		fetched, err := c.Fetch(imap.UIDSet{{Start: 1}}, &imap.FetchOptions{BodySection: []*imap.FetchItemBodySection{whole}}).Collect()
		if err != nil {
			return nil, err
		}
		for _, m := range fetched {
			text := m.FindBodySection(whole)
			number, ok := findNumber(text)
			if !ok || hashBody(text) != s.letters[number].body {
				s.t.Errorf("a message in %s differs from the one that was sent:\n%.2000s", folder, text)
			}
			stored[folder] = append(stored[folder], number)
		}
		slices.Sort(stored[folder])
	}
	return stored, nil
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
func (s *users) checkPrograms(u *user, stored map[string][]int) {
	retry(s.t, func() error { return s.runPrograms(u) })
	for _, folder := range userFolders {
		if cached := listMaildir(filepath.Join(u.programs, "imap", folder)); !slices.Equal(cached, stored[folder]) {
			s.t.Errorf("mbsync has in %s of %s\n%v\nand the server\n%v", folder, u.address, cached, stored[folder])
		}
	}
	fetched := listMaildir(filepath.Join(u.programs, "pop"))
	for _, number := range stored["INBOX"] {
		if !slices.Contains(fetched, number) {
			s.t.Errorf("mpop has missed #%d of %s", number, u.address)
		}
	}
}

// listMaildir returns the sorted numbers of the messages in a Maildir.
func listMaildir(dir string) (numbers []int) {
	paths, _ := filepath.Glob(filepath.Join(dir, "[cn][ue][rw]", "*")) // the pattern is valid
	for _, path := range paths {
		text, _ := os.ReadFile(path) // an unreadable message is missing
		if number, ok := findNumber(text); ok {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers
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
