package copies

import (
	"context"
	"slices"
	"time"

	"mailraft/deliver/inventory"
	"mailraft/deliver/maildir"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Inventories looks up which messages a mailbox already has in a given database
// copy, and checks that such lookups work.
//
// The lookups matter after a failover, when recent mail is resubmitted to the
// newly active copy and the delivery code (inventory.Transport) must skip
// what's already there.
type Inventories struct {
	State  *fsm.FSM
	Reader *inventory.Reader // IMAP client; shared with the delivery code, whose failures also count in IMAPFaults
}

// Read returns the inventory of a mailbox in copy c, mapping each message's
// queue ID to a folder that contains it. It covers at least the messages
// accepted at or after since. Maildir copies are read directly, and others over
// IMAP.
//
// If some folders can't be read, Read returns a partial inventory along with an
// error. Read serves an administrator's "database verify" command, so it uses
// ReadUntracked, whose failures don't count toward IMAPFaults.
func (in *Inventories) Read(ctx context.Context, c tables.Copy, mailbox string, since mail.Time) (map[mail.ID]string, error) {
	if dir := c.Addr.Target(); c.Addr.IsMaildir() {
		return maildir.ListMessages(dir, mailbox, since)
	}
	found, err := in.Reader.ReadUntracked(ctx, c.IMAP, mailbox, since)
	if err != nil {
		return nil, err
	}
	return found.FolderByID, found.Unreadable
}

// Intervals between IMAP test logins.
const (
	imapProbeInterval = 30 * time.Minute // kept long because each login adds two lines to Dovecot's log
	imapRetryInterval = 10 * time.Second // after a failure
)

// ProbeIMAP periodically logs in to each copy's IMAP server until ctx is done,
// so that a wrong password shows up in the status before a failover depends on
// it. The results don't affect the copy's health.
func (in *Inventories) ProbeIMAP(ctx context.Context) {
	lastSuccess := map[string]time.Time{} // by IMAP address
	for await.Sleep(ctx, imapRetryInterval) {
		for _, c := range in.imapCopies() {
			// Skip a server that passed recently, unless it has started failing since.
			if time.Since(lastSuccess[c.IMAP]) < imapProbeInterval && in.Reader.Failure(c.IMAP) == nil {
				continue
			}
			for _, mailbox := range c.mailboxes {
				if in.testIMAP(ctx, c, mailbox) == nil {
					lastSuccess[c.IMAP] = time.Now()
					break
				}
			}
		}
	}
}

// testIMAP tries logging in to a mailbox. On the active copy, it also checks
// that INBOX is readable. It doesn't on a passive copy, where Dovecot would
// create a missing INBOX that may not merge with the real one.
//
// Either way, the Reader records the outcome.
func (in *Inventories) testIMAP(ctx context.Context, c imapCopy, mailbox string) error {
	if !c.isActive {
		return in.Reader.TestLogin(ctx, c.IMAP, mailbox)
	}
	_, now := in.State.Applied()
	nextWeek := now.Add(7 * 24 * time.Hour) // a future cutoff, so that no messages are fetched
	_, err := in.Reader.Read(ctx, c.IMAP, mailbox, nextWeek)
	return err
}

// IMAPFaults describes each healthy copy that this member is unable to query
// over IMAP. Resubmissions to such a copy wait up to inventory.MaxWait for IMAP
// to recover, and are then delivered unchecked.
func (in *Inventories) IMAPFaults() (faults []mail.MemberProblem) {
	for _, c := range in.imapCopies() {
		if err := in.Reader.Failure(c.IMAP); err != nil {
			faults = append(faults, mail.Problemf("imap", c.database+"/"+c.Name, "cannot check copy %s of %s for existing messages, "+
				"so resubmitted mail will be delayed by %s and may be duplicated: %v",
				c.Name, c.database, mail.FormatDuration(inventory.MaxWait), err))
		}
	}
	return faults
}

// imapCopy is a healthy copy that has an IMAP address.
type imapCopy struct {
	tables.Copy
	database  string
	isActive  bool
	mailboxes []string // tried in order until one passes; if there are none, the copy isn't tested
}

// imapCopies returns every healthy copy that has an IMAP address, across all databases.
func (in *Inventories) imapCopies() (copies []imapCopy) {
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

// sampleMailboxes returns a few of d's mailboxes. It takes them from the Safety
// Net. It uses the oldest deliveries, because newer mailboxes may not have been
// replicated to every copy yet.
func sampleMailboxes(v *tables.View, d tables.Database) (mailboxes []string) {
	const wanted, maxDeliveries = 3, 30
	n := 0
	// The zeros mean that the time range is unlimited.
	for delivery := range v.SafetyNet(d.Name, 0, 0) {
		n++
		if n > maxDeliveries || len(mailboxes) == wanted {
			break
		}
		if m, ok := v.Message(delivery.ID); ok && !slices.Contains(mailboxes, m.Recipients[delivery.Recipient].Address) {
			mailboxes = append(mailboxes, m.Recipients[delivery.Recipient].Address)
		}
	}
	return mailboxes
}
