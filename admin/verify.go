package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file implements "mailraft database verify", a read-only check that
// delivered mail actually arrived, for example after a failover. It compares
// the deliveries recorded in the Safety Net with the contents of each mailbox
// on one copy of a mailbox database. Messages are matched by queue ID, which is
// stamped into the header on delivery.

// InventoryFunc lists the messages in a mailbox on copy c, mapping each queue
// ID to a folder that contains the message. The result includes at least the
// messages accepted at or after since. It returns an error if any folder
// couldn't be read.
type InventoryFunc func(ctx context.Context, c tables.Copy, mailbox string, since mail.Time) (map[mail.ID]string, error)

// verification holds the deliveries that we expect to find in a copy.
type verification struct {
	copy tables.Copy
	// deliveries holds each message's latest delivery time, by mailbox and queue ID.
	deliveries map[string]map[mail.ID]mail.Time
}

// maxFailures is the number of consecutive unreadable mailboxes after which we
// give up, since each attempt may have to wait for a timeout. The client can
// tell from the last result's Remaining how many were left unchecked.
const maxFailures = 10

// serveVerification streams each mailbox's result as soon as it's available,
// because checking all of them can take an hour.
func serveVerification(c *call) error {
	if err := c.rejectOnWitness("does not connect to mailbox servers"); err != nil {
		return err
	}

	job, err := readView(c, planVerification)
	if err != nil {
		return err
	}
	c.closeView()

	checks := func(yield func(api.MailboxCheck) bool) {
		failures := 0
		for i, mailbox := range slices.Sorted(maps.Keys(job.deliveries)) {
			check := job.checkMailbox(c, mailbox)
			check.Remaining = len(job.deliveries) - i - 1

			failures++
			if check.Error == "" {
				failures = 0
			}

			if !yield(check) || failures == maxFailures {
				return
			}
			_ = http.NewResponseController(c.w).Flush() // any error will resurface on the next write
		}
	}

	writeList(c, checks, api.NoLimit)
	return nil
}

// planVerification collects the Safety Net deliveries to look for. The query
// can limit them by start time and recipient.
func planVerification(c *call) (job verification, err error) {
	d, err := c.requestedDatabase()
	if err != nil {
		return job, err
	}

	name := cmp.Or(c.query.Get("copy"), d.Active)
	found := d.Copy(name)
	if found == nil {
		return job, noSuchCopy(d, name)
	}
	// A Maildir is read directly from disk. Any other copy is read over IMAP.
	if found.IMAP == "" && !found.Addr.IsMaildir() {
		return job, api.Conflictf("cannot query copy %s of %s without an IMAP address; set one with: %s",
			name, d.Name, phrase.ShellCommand("mailraft database copy set", d.Name, name, "--imap", "ADDRESS"))
	}

	filter, err := api.ParseFilter(c.query)
	if err != nil {
		return job, err
	}

	job = verification{copy: *found, deliveries: map[string]map[mail.ID]mail.Time{}}
	recipient := directory.AddressKey(c.query.Get("recipient"))
	// The message must exist, because the Safety Net is an index of the
	// messages in this view.
	for x := range c.view.SafetyNet(d.Name, filter.Start.Resolve(c.now), 0 /* end */) {
		m, _ := c.view.Message(x.ID)
		rc := &m.Recipients[x.Recipient]
		isNamed := recipient == directory.AddressKey(rc.Address) || recipient == directory.AddressKey(rc.Original)
		if c.query.Has("recipient") && !isNamed {
			continue
		}
		lookup := directory.ForResolved(c.view, rc.IsSubaddress)
		if database, ok := directory.MailboxDatabase(lookup, rc.Address); !ok || !tables.SameName(database, d.Name) {
			continue // the mailbox was moved or removed, so don't expect it in this copy
		}

		if job.deliveries[rc.Address] == nil {
			job.deliveries[rc.Address] = map[mail.ID]mail.Time{}
		}
		// A resubmitted message is stamped with the original's queue ID.
		job.deliveries[rc.Address][tables.OriginOf(m)] = x.At
	}

	return job, nil
}

// checkMailbox looks for each of the expected deliveries in mailbox.
func (job *verification) checkMailbox(c *call, mailbox string) api.MailboxCheck {
	delivered := job.deliveries[mailbox]
	ids := slices.SortedFunc(maps.Keys(delivered), func(a, b mail.ID) int { return slices.Compare(a[:], b[:]) })
	check := api.MailboxCheck{Mailbox: mailbox, Delivered: len(ids)}

	oldest := ids[0].Time() // queue IDs start with the acceptance time
	folders, err := c.Inventory(c.ctx, job.copy, mailbox, oldest)
	if err != nil {
		check.Error = err.Error()
		return check
	}

	for _, id := range ids {
		switch folder, found := folders[id]; {
		case !found:
			check.NotFound = append(check.NotFound, api.AbsentMessage{ID: id, Delivered: delivered[id]})
		case mail.IsExpungedFolder(folder):
			check.Deleted++
		default:
			check.Present++
		}
	}
	return check
}
