//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/emersion/go-imap/v2"

	"mailraft/lab/internal/mailuser"
)

// rule is a user's Sieve script.
type rule string

const (
	noRule       rule = ""
	onVacation   rule = `require "vacation"; vacation "I am away.";`
	forwardsCopy rule = `require "copy"; redirect :copy "home@elsewhere.example";`
	onlyForwards rule = `redirect "home@elsewhere.example";`
	filesLists   rule = `require ["fileinto", "mailbox"]; if header :contains "Subject" "list" { fileinto :create "Lists"; }`
	discardsList rule = `if header :contains "Subject" "list" { discard; }`
)

// expunged is the folder where Dovecot keeps deleted mail. Only doveadm and the
// master user can read it.
const expunged = "Expunged"

// mailUser is a simulated user, with a record of what their mailbox should contain.
type mailUser struct {
	address  string
	rule     rule
	letters  map[int]*letter // keyed by the number in the subject
	programs *mailClients    // nil unless the user also reads mail with mbsync and mpop
	lastID   string          // queue ID of the latest message to this user
}

// letter tracks one message in one user's mailbox.
type letter struct {
	arrived []mailuser.Place // where the user's rule files it
	habit   habit            // what the user eventually does with it
	// handledOn is the set of servers where the user has handled the message,
	// or to which that change has been replicated.
	handledOn map[*shippedDovecot]bool

	sharesMessageID bool // Dovecot only redirects the first message with a given Message-ID
	isInDoubt       bool // a server died before confirming the delivery
	isHalfMoved     bool // a sync was interrupted after removing the message from INBOX
	isOwn           bool // written by the user
}

// habit is what a user does with a message in INBOX. If the message reappears
// after a failover, the user does the same thing again.
type habit int

const (
	ignores habit = iota
	reads
	archives
	trashes
	keepsCopy
	deletes
)

// handled returns where the message should be once the user has handled it.
func (l *letter) handled() []mailuser.Place {
	if l.isOwn {
		return mailuser.In("Sent")
	}
	return map[habit][]mailuser.Place{
		ignores: l.arrived, reads: {{Folder: "INBOX", IsRead: true}}, archives: mailuser.In("Archive"), trashes: mailuser.In("Trash"),
		keepsCopy: mailuser.In("Archive", "INBOX"), deletes: nil,
	}[l.habit]
}

// work simulates a session in which the user handles the INBOX messages
// selected by pick, and saves a sent message numbered ownNumber.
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

// apply performs the action on messages in the selected folder.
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

// readMailbox returns all of a user's folders, including Expunged. It logs in
// as the master user, which doesn't mark the mailbox as used.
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

// verdict describes how a message differs from the record.
type verdict = mailuser.Fault

// Failures involving Sieve replies and redirects.
const (
	replyRepeated   verdict = "replies and redirects repeated"
	replySuppressed verdict = "replies and redirects never sent"
)

var mailFaults = []verdict{mailuser.Missing, mailuser.Duplicated, mailuser.Reappeared, mailuser.Misfiled, replyRepeated, replySuppressed}

// Differences that are documented as expected.
const (
	changePending   verdict = "changes that only the other server knows"
	movePending     verdict = "in no folder because a move was half synchronized"
	repeatedInDoubt verdict = "replies and redirects repeated for a delivery in doubt"
	notForwarded    verdict = "stored instead of forwarded again"
)

var documentedDifferences = []verdict{changePending, movePending, repeatedInDoubt, notForwarded}

// findings describes each difference between the mailboxes and the record,
// grouped by verdict.
type findings map[verdict][]string

func (f findings) summarize(verdicts []verdict) string {
	var parts []string
	for _, v := range verdicts {
		parts = append(parts, fmt.Sprintf("%d %s", len(f[v]), v))
	}
	return strings.Join(parts, ", ")
}

// auditMailbox compares the mailbox on d with the record. If a change can't
// have reached d yet, the message must still be where it was before the change.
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

// auditReplies compares the mail sent by the user's rule with the record.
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
