package copies

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/deliver/inventory"
	"mailraft/deliver/maildir"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Inventories asks the copies of a mailbox database which mail they have. After a failover, the new active copy
// may lack the latest mail. The answer (an inventory) shows what is missing, so that nothing else is delivered twice.
type Inventories struct {
	State  *fsm.FSM
	Reader *inventory.Reader // remembers for each server why it could not be asked
}

// Read returns the messages that a mailbox has in a copy, as a map from the queue ID to a folder with the message. It includes
// all messages that were accepted at since or later. If the copy is a Maildir, it is read directly, otherwise by IMAP.
func (in *Inventories) Read(ctx context.Context, c tables.Copy, mailbox string, since mail.Time) (map[mail.ID]string, error) {
	if dir, ok := strings.CutPrefix(c.Addr, maildir.Scheme+":"); ok {
		return maildir.ListMessages(dir, mailbox, since)
	}
	found, err := in.Reader.ReadQuietly(ctx, c.IMAP, mailbox, since)
	if err != nil {
		return nil, err
	}
	return found.Folders, found.Unreadable
}

// Times between two logins that test whether a copy can be asked by IMAP.
const (
	imapProbeInterval = 30 * time.Minute // each login writes two lines into the log of Dovecot
	imapRetryInterval = 10 * time.Second // after a failure
)

// ProbeIMAP logs in at each copy now and then, so that status reports a wrong password before a failover needs it.
// The result has no influence on the health of the copy.
func (in *Inventories) ProbeIMAP(ctx context.Context) {
	succeeded := map[string]time.Time{} // by address
	for await.Sleep(ctx, imapRetryInterval) {
		for _, c := range in.findIMAPCopies() {
			if time.Since(succeeded[c.IMAP]) < imapProbeInterval && in.Reader.Failure(c.IMAP) == nil {
				continue
			}
			for _, mailbox := range c.mailboxes {
				if in.testIMAP(ctx, c, mailbox) == nil {
					succeeded[c.IMAP] = time.Now()
					break
				}
			}
		}
	}
}

// testIMAP logs in for a mailbox. On the active copy it also opens the folders, which shows a wrong ACL.
func (in *Inventories) testIMAP(ctx context.Context, c imapCopy, mailbox string) error {
	if !c.isActive {
		return in.Reader.TestLogin(ctx, c.IMAP, mailbox)
	}
	_, now := in.State.Applied()
	nextWeek := now.Add(7 * 24 * time.Hour) // so that no message is read
	_, err := in.Reader.Read(ctx, c.IMAP, mailbox, nextWeek)
	return err
}

// FindIMAPFaults describes the copies that this member cannot ask by IMAP.
func (in *Inventories) FindIMAPFaults() (faults []string) {
	for _, c := range in.findIMAPCopies() {
		if err := in.Reader.Failure(c.IMAP); err != nil {
			faults = append(faults, fmt.Sprintf("cannot check copy %s of %s for existing messages, "+
				"so resubmitted mail will be delayed by %s and may be duplicated: %v",
				c.Name, c.database, mail.FormatDuration(inventory.WaitMax), err))
		}
	}
	return faults
}

// imapCopy is a healthy copy with an IMAP address.
type imapCopy struct {
	tables.Copy
	database  string
	isActive  bool
	mailboxes []string // with which the login can be tested
}

func (in *Inventories) findIMAPCopies() (copies []imapCopy) {
	v := in.State.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			if c.IMAP != "" && v.HealthOf(d, c.Name).Healthy {
				copies = append(copies, imapCopy{
					Copy:      c,
					database:  d.Name,
					isActive:  c.Name == d.Active,
					mailboxes: sampleMailboxes(v, d),
				})
			}
		}
	}
	return copies
}

// sampleMailboxes returns a few mailboxes of a database. It takes them from the oldest deliveries, because a
// replica may not have new mailboxes yet.
func sampleMailboxes(v *tables.View, d tables.Database) (mailboxes []string) {
	const wanted, deliveriesMax = 3, 30
	n := 0
	for x := range v.SafetyNet(d.Name, 0, 0) {
		n++
		if n > deliveriesMax || len(mailboxes) == wanted {
			break
		}
		if m, ok := v.Message(x.ID); ok && !slices.Contains(mailboxes, m.Recipients[x.Recipient].Address) {
			mailboxes = append(mailboxes, m.Recipients[x.Recipient].Address)
		}
	}
	return mailboxes
}
