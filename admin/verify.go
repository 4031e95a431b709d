package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file answers "database verify", which checks that delivered mail has really arrived, for example after
// a failover. It compares the deliveries that the Safety Net remembers with the messages that each mailbox of
// a copy contains. It changes nothing.
//
// Messages are recognized by their queue id, which each delivery writes into the header.

// InventoryFunc lists the messages of a mailbox in a copy, and returns a folder of each message by queue id. It
// includes all messages that were accepted at since or later. It returns an error unless it has read all folders.
type InventoryFunc func(ctx context.Context, c tables.Copy, mailbox string, since mail.Time) (map[mail.ID]string, error)

// verification compares the deliveries in the Safety Net with the mailboxes of a copy.
type verification struct {
	copy tables.Copy
	// deliveries has the time at which each message was delivered last, by mailbox and queue id.
	deliveries map[string]map[mail.ID]mail.Time
}

// failuresMax is the number of unreadable mailboxes in a row after which a verification gives up, because each
// attempt may last until a timeout.
const failuresMax = 10

// serveVerification sends the result for each mailbox as soon as it is known, because all of them can take an hour.
func serveVerification(c *call) error {
	if err := c.refuseOnWitness("does not connect to mailbox servers"); err != nil {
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

			if !yield(check) || failures == failuresMax {
				return
			}
			_ = http.NewResponseController(c.w).Flush() // after an error, the next write fails as well
		}
	}

	writeList(c, checks, api.NoLimit)
	return nil
}

// planVerification collects the deliveries that a request selects.
func planVerification(c *call) (job verification, err error) {
	d, err := c.findDatabase()
	if err != nil {
		return job, err
	}

	name := cmp.Or(c.query.Get("copy"), d.Active)
	found := d.Copy(name)
	if found == nil {
		return job, noSuchCopy(d, name)
	}
	if found.IMAP == "" && !strings.HasPrefix(found.Addr, "maildir:") {
		return job, api.Conflictf("cannot query copy %s of %s without an IMAP address; set one with: %s",
			name, d.Name, mail.ShellCommand("mailraft database copy set", d.Name, name, "--imap", "ADDRESS"))
	}

	filter, err := api.ParseFilter(c.query)
	if err != nil {
		return job, err
	}

	job = verification{copy: *found, deliveries: map[string]map[mail.ID]mail.Time{}}
	recipient := directory.AddressKey(c.query.Get("recipient"))
	for x := range c.v.SafetyNet(d.Name, filter.Start.Of(c.now), 0) {
		m, _ := c.v.Message(x.ID)
		rc := &m.Recipients[x.Recipient]
		isNamed := recipient == directory.AddressKey(rc.Address) || recipient == directory.AddressKey(rc.Original)
		if c.query.Has("recipient") && !isNamed {
			continue
		}
		if database, ok := directory.FindDatabase(c.v, rc.Address); !ok || !tables.SameName(database, d.Name) {
			continue // mailboxes that were moved or removed are not expected to be in this copy
		}

		if job.deliveries[rc.Address] == nil {
			job.deliveries[rc.Address] = map[mail.ID]mail.Time{}
		}
		// Mail that was sent again has the queue id of the original message in its header.
		job.deliveries[rc.Address][tables.OriginOf(m)] = x.At
	}

	return job, nil
}

// checkMailbox compares one mailbox with its deliveries.
func (job *verification) checkMailbox(c *call, mailbox string) api.MailboxCheck {
	delivered := job.deliveries[mailbox]
	ids := slices.SortedFunc(maps.Keys(delivered), func(a, b mail.ID) int { return slices.Compare(a[:], b[:]) })
	check := api.MailboxCheck{Mailbox: mailbox, Delivered: len(ids)}

	oldest := ids[0].Time() // a queue id begins with the time of acceptance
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
