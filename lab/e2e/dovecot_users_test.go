//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
)

// rule is the Sieve script of a user.
type rule string

const (
	noRule       rule = ""
	onVacation   rule = `require "vacation"; vacation "I am away.";`
	forwardsCopy rule = `require "copy"; redirect :copy "home@elsewhere.example";`
	onlyForwards rule = `redirect "home@elsewhere.example";`
	filesLists   rule = `require ["fileinto", "mailbox"]; if header :contains "Subject" "list" { fileinto :create "Lists"; }`
	discardsList rule = `if header :contains "Subject" "list" { discard; }`
)

// expunged is the folder in which Dovecot keeps deleted mail. Only doveadm and the master user can read it.
const expunged = "Expunged"

// mailUser is a user, and the record of what the user should have.
type mailUser struct {
	address  string
	rule     rule
	letters  map[int]*letter // by the number in the subject
	programs *mailPrograms   // nil unless the user also reads mail with mbsync and mpop
	lastID   string          // queue id of the latest message to this user
}

// letter is one message of one user.
type letter struct {
	arrived places // where the user's rule puts it
	habit   habit  // what the user does with it sooner or later
	// handledOn has the servers on which the user has handled it, or which have learned of this by a synchronization.
	handledOn map[*shippedDovecot]bool

	sharesMessageID bool // Dovecot redirects only the first message with a Message-ID
	isInDoubt       bool // a server died before it could confirm the delivery
	isHalfMoved     bool // a synchronization was cut short after it had removed the message from INBOX
	isOwn           bool // the user has written it
}

// places lists the copies of a message that a user sees, in sorted order: "Archive", or "INBOX (read)".
type places []string

const readMark = " (read)"

// habit is something that a user does with a message in INBOX. A user who meets the same message
// again after a failover does the same again.
type habit int

const (
	ignores habit = iota
	reads
	archives
	trashes
	keepsCopy
	deletes
)

// handled returns where the message is after the user has handled it.
func (l *letter) handled() places {
	if l.isOwn {
		return places{"Sent"}
	}
	return map[habit]places{
		ignores: l.arrived, reads: {"INBOX" + readMark}, archives: {"Archive"}, trashes: {"Trash"},
		keepsCopy: {"Archive", "INBOX"}, deletes: nil,
	}[l.habit]
}

// storedMessage is a message in a folder.
type storedMessage struct {
	uid    imap.UID
	number int
	isRead bool
}

// work lets the user handle the messages in INBOX that pick selects, and save a message of its own with the given number.
func (u *mailUser) work(d *shippedDovecot, ownNumber int, pick func(number int) bool) error {
	c, err := d.logIn(u.address)
	if err != nil {
		return err
	}
	defer c.Close()
	inbox, err := readFolder(c, "INBOX", false)
	if err != nil {
		return err
	}
	chosen := map[habit][]imap.UID{}
	for _, m := range inbox {
		if l := u.letters[m.number]; l.habit != ignores && !l.handledOn[d] && pick(m.number) {
			chosen[l.habit] = append(chosen[l.habit], m.uid)
			l.handledOn[d] = true
		}
	}
	for _, h := range slices.Sorted(maps.Keys(chosen)) {
		if err := h.apply(c, imap.UIDSetNum(chosen[h]...)); err != nil {
			return err
		}
	}
	u.letters[ownNumber] = &letter{isOwn: true, handledOn: map[*shippedDovecot]bool{d: true}}
	if err := saveSentMail(c, fmt.Sprintf("From: %s\r\nSubject: answer #%d\r\n\r\nThank you.\r\n", u.address, ownNumber)); err != nil {
		return err
	}
	return c.Logout().Wait()
}

// apply handles messages of the selected folder.
func (h habit) apply(c *imapclient.Client, uids imap.UIDSet) (err error) {
	addFlag := func(flag imap.Flag) error {
		return c.Store(uids, &imap.StoreFlags{Op: imap.StoreFlagsAdd, Silent: true, Flags: []imap.Flag{flag}}, nil).Close()
	}
	switch h {
	case reads:
		err = addFlag(imap.FlagSeen)
	case archives:
		_, err = c.Move(uids, createFolder(c, "Archive")).Wait()
	case trashes:
		_, err = c.Move(uids, createFolder(c, "Trash")).Wait()
	case keepsCopy:
		_, err = c.Copy(uids, createFolder(c, "Archive")).Wait()
	case deletes:
		if err = addFlag(imap.FlagDeleted); err == nil {
			err = c.Expunge().Close()
		}
	}
	return err
}

// createFolder creates a folder when it is first needed, as mail programs do, and returns its name.
func createFolder(c *imapclient.Client, name string) string {
	_ = c.Create(name, nil).Wait() // it may exist; after other errors the next command fails
	return name
}

func saveSentMail(c *imapclient.Client, text string) error {
	cmd := c.Append(createFolder(c, "Sent"), int64(len(text)), nil)
	if _, err := cmd.Write([]byte(text)); err != nil {
		return err
	}
	if err := cmd.Close(); err != nil {
		return err
	}
	_, err := cmd.Wait()
	return err
}

// readMailbox returns the places of all messages of the user by their numbers, including those in the folder expunged.
func (u *mailUser) readMailbox(d *shippedDovecot) (map[int]places, error) {
	c, err := d.logIn(u.address + "*" + dovecotMaster)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	folders, err := c.List("", "*", nil).Collect()
	if err != nil {
		return nil, err
	}
	found := map[int]places{}
	for _, f := range folders {
		messages, err := readFolder(c, f.Mailbox, true)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", f.Mailbox, err)
		}
		for _, m := range messages {
			place := f.Mailbox
			if m.isRead && place != expunged {
				place += readMark
			}
			found[m.number] = append(found[m.number], place)
			slices.Sort(found[m.number])
		}
	}
	return found, c.Logout().Wait()
}

// logIn opens an IMAP session. USER*mailraft is a check by the master user, which does not count as a use of the mailbox.
func (d *shippedDovecot) logIn(name string) (*imapclient.Client, error) {
	c, err := imapclient.DialInsecure(d.imap, nil)
	if err != nil {
		return nil, err
	}
	if err := c.Login(name, dovecotPassword).Wait(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// readFolder selects a folder, and returns its messages.
func readFolder(c *imapclient.Client, name string, isReadOnly bool) ([]storedMessage, error) {
	folder, err := c.Select(name, &imap.SelectOptions{ReadOnly: isReadOnly}).Wait()
	if err != nil || folder.NumMessages == 0 {
		return nil, err
	}
	subject := &imap.FetchItemBodySection{Specifier: imap.PartSpecifierHeader, HeaderFields: []string{"Subject"}, Peek: true}
	options := &imap.FetchOptions{UID: true, Flags: true, BodySection: []*imap.FetchItemBodySection{subject}}
	fetched, err := c.Fetch(imap.SeqSet{{Start: 1, Stop: folder.NumMessages}}, options).Collect()
	if err != nil {
		return nil, err
	}
	var messages []storedMessage
	for _, m := range fetched {
		number, ok := findNumber(string(m.FindBodySection(subject)))
		if !ok {
			return nil, fmt.Errorf("message %d was not sent by the test", m.UID)
		}
		messages = append(messages, storedMessage{uid: m.UID, number: number, isRead: slices.Contains(m.Flags, imap.FlagSeen)})
	}
	return messages, nil
}

var numberedSubject = regexp.MustCompile(`(?m)^Subject: .*#(\d+)`)

// findNumber returns the number in the subject of a message, or of a reply to it.
func findNumber(header string) (int, bool) {
	match := numberedSubject.FindStringSubmatch(header)
	if match == nil {
		return 0, false
	}
	number, err := strconv.Atoi(match[1])
	return number, err == nil
}

// verdict says how a message differs from the record.
type verdict string

// Faults.
const (
	mailMissing     verdict = "missing"
	mailTwice       verdict = "twice"
	mailCameBack    verdict = "deleted mail that came back"
	mailMisfiled    verdict = "misfiled or with other flags"
	replyRepeated   verdict = "replies and redirects repeated"
	replySuppressed verdict = "replies and redirects never sent"
)

var mailFaults = []verdict{mailMissing, mailTwice, mailCameBack, mailMisfiled, replyRepeated, replySuppressed}

// Differences that the documents announce.
const (
	changePending   verdict = "changes that only the other server knows"
	movePending     verdict = "in no folder because a move was half synchronized"
	repeatedInDoubt verdict = "replies and redirects repeated for a delivery in doubt"
	notForwarded    verdict = "stored instead of forwarded again"
)

var announcedDifferences = []verdict{changePending, movePending, repeatedInDoubt, notForwarded}

// findings has a description of each difference between the mailboxes and the record.
type findings map[verdict][]string

func (f findings) summarize(verdicts []verdict) string {
	var parts []string
	for _, v := range verdicts {
		parts = append(parts, fmt.Sprintf("%d %s", len(f[v]), v))
	}
	return strings.Join(parts, ", ")
}

// auditMailbox compares the mailbox on a server with the record. A change that the server cannot know must be
// missing, and nothing else: the message is where it was before the change.
func (u *mailUser) auditMailbox(d *shippedDovecot, f findings) error {
	found, err := u.readMailbox(d)
	if err != nil {
		return err
	}
	for number := range found {
		if u.letters[number] == nil {
			return fmt.Errorf("message %d belongs to another user", number)
		}
	}
	for number, l := range u.letters {
		got := slices.DeleteFunc(slices.Clone(found[number]), func(place string) bool { return place == expunged })
		want := l.arrived
		if l.handledOn[d] {
			want = l.handled()
		}
		var v verdict
		switch {
		case slices.Equal(got, want) && len(l.handledOn) > 0 && !l.handledOn[d]:
			v = changePending
		case slices.Equal(got, want):
			continue
		case len(got) == 0 && l.isHalfMoved && !l.handledOn[d]:
			v = movePending
		case u.rule == onlyForwards && slices.Equal(got, places{"INBOX"}):
			v = notForwarded
		case len(got) < len(want):
			v = mailMissing
		case len(want) == 0 && l.handledOn[d]:
			v = mailCameBack
		case len(want) > 0 && len(got) > len(want):
			v = mailTwice
		default:
			v = mailMisfiled
		}
		f[v] = append(f[v], fmt.Sprintf("%s #%d is in %q, want %q", u.address, number, found[number], want))
	}
	return nil
}

// auditReplies compares the mail that the user's rule has sent with the record.
func (u *mailUser) auditReplies(outgoing []string, f findings) {
	if u.rule != onVacation && u.rule != forwardsCopy && u.rule != onlyForwards {
		return
	}
	origin := regexp.MustCompile(`(?m)^(From|X-Sieve-Redirected-From): <?` + regexp.QuoteMeta(u.address))
	sent := map[int]int{}
	for _, text := range outgoing {
		if number, ok := findNumber(text); ok && origin.MatchString(text) {
			sent[number]++
		}
	}
	for number, l := range u.letters {
		mayBeUnsent := l.isOwn || l.sharesMessageID && u.rule != onVacation
		var v verdict
		switch {
		case sent[number] == 0 && !mayBeUnsent:
			v = replySuppressed
		case sent[number] == 2 && l.isInDoubt:
			v = repeatedInDoubt
		case sent[number] > 1:
			v = replyRepeated
		default:
			continue
		}
		f[v] = append(f[v], fmt.Sprintf("%s #%d was sent %d times", u.address, number, sent[number]))
	}
}
