//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/emersion/go-imap/v2"

	"mailraft/lab/mailuser"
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
	arrived []mailuser.Place // where the user's rule puts it
	habit   habit            // what the user does with it sooner or later
	// handledOn has the servers on which the user has handled it, or which have learned of this by a synchronization.
	handledOn map[*shippedDovecot]bool

	sharesMessageID bool // Dovecot redirects only the first message with a Message-ID
	isInDoubt       bool // a server died before it could confirm the delivery
	isHalfMoved     bool // a synchronization was cut short after it had removed the message from INBOX
	isOwn           bool // the user has written it
}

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
func (l *letter) handled() []mailuser.Place {
	if l.isOwn {
		return mailuser.In("Sent")
	}
	return map[habit][]mailuser.Place{
		ignores: l.arrived, reads: {{Folder: "INBOX", IsRead: true}}, archives: mailuser.In("Archive"), trashes: mailuser.In("Trash"),
		keepsCopy: mailuser.In("Archive", "INBOX"), deletes: nil,
	}[l.habit]
}

// work lets the user handle the messages in INBOX that pick selects, and save a message of its own with the given number.
func (u *mailUser) work(d *shippedDovecot, ownNumber int, pick func(number int) bool) error {
	c, err := d.logIn(u.address)
	if err != nil {
		return err
	}
	defer c.Close()
	inbox, err := c.ReadFolder("INBOX", mailuser.ReadOptions{})
	if err != nil {
		return err
	}
	chosen := map[habit][]imap.UID{}
	for _, m := range inbox.Messages {
		if l := u.letters[m.Number]; l.habit != ignores && !l.handledOn[d] && pick(m.Number) {
			chosen[l.habit] = append(chosen[l.habit], m.UID)
			l.handledOn[d] = true
		}
	}
	for _, h := range slices.Sorted(maps.Keys(chosen)) {
		if err := h.apply(c, chosen[h]); err != nil {
			return err
		}
	}
	u.letters[ownNumber] = &letter{isOwn: true, handledOn: map[*shippedDovecot]bool{d: true}}
	answer := fmt.Appendf(nil, "From: %s\r\nSubject: answer #%d\r\n\r\nThank you.\r\n", u.address, ownNumber)
	if err := c.Save(c.EnsureFolder("Sent"), answer); err != nil {
		return err
	}
	return c.Logout().Wait()
}

// apply handles messages of the selected folder.
func (h habit) apply(c *mailuser.Session, uids []imap.UID) error {
	switch h {
	case reads:
		return c.AddFlag(imap.FlagSeen, uids...)
	case archives:
		return c.MoveTo(c.EnsureFolder("Archive"), uids...)
	case trashes:
		return c.MoveTo(c.EnsureFolder("Trash"), uids...)
	case keepsCopy:
		return c.CopyTo(c.EnsureFolder("Archive"), uids...)
	case deletes:
		return c.Remove(uids...)
	}
	return nil
}

// logIn opens an IMAP session.
func (d *shippedDovecot) logIn(name string) (*mailuser.Session, error) {
	return mailuser.Server{Addr: d.imap, Password: dovecotPassword}.LogIn(name)
}

// readMailbox returns all folders of a user, including expunged. It logs in as the master user, which does not count as a use
// of the mailbox.
func (d *shippedDovecot) readMailbox(user string, options mailuser.ReadOptions) (mailuser.Mailbox, error) {
	c, err := d.logIn(user + "*" + dovecotMaster)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	options.IsReadOnly = true
	mailbox, err := c.ReadMailbox(options)
	if err != nil {
		return nil, err
	}
	return mailbox, c.Logout().Wait()
}

// verdict says how a message differs from the record.
type verdict = mailuser.Fault

// Faults of the rules.
const (
	replyRepeated   verdict = "replies and redirects repeated"
	replySuppressed verdict = "replies and redirects never sent"
)

var mailFaults = []verdict{mailuser.Missing, mailuser.Twice, mailuser.CameBack, mailuser.Misfiled, replyRepeated, replySuppressed}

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
	mailbox, err := d.readMailbox(u.address, mailuser.ReadOptions{})
	if err != nil {
		return err
	}
	for number := range mailbox.Locate() {
		if u.letters[number] == nil {
			return fmt.Errorf("message %d belongs to another user", number)
		}
	}

	record, isPending := mailuser.Record{}, map[int]bool{}
	for number, l := range u.letters {
		record[number] = mailuser.Expectation{Places: l.arrived}
		if l.handledOn[d] {
			record[number] = mailuser.Expectation{Places: l.handled()}
		} else if len(l.handledOn) > 0 {
			isPending[number] = true
		}
	}

	for _, difference := range mailuser.Audit(mailbox.Without(expunged), record) {
		v, l := difference.Fault, u.letters[difference.Number]
		switch {
		case len(difference.Got) == 0 && l.isHalfMoved && !l.handledOn[d]:
			v = movePending
		case u.rule == onlyForwards && slices.Equal(difference.Got, mailuser.In("INBOX")):
			v = notForwarded
		}
		f[v] = append(f[v], fmt.Sprint(u.address, " ", difference))
		delete(isPending, difference.Number)
	}
	for number := range isPending {
		f[changePending] = append(f[changePending], fmt.Sprintf("%s #%d", u.address, number))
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
		if number, ok := mailuser.FindNumber([]byte(text)); ok && origin.MatchString(text) {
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
