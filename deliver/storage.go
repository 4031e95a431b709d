package deliver

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A mailbox server can pass every connection check and still be unable to store
// mail, for example because its disk is full. Only real deliveries reveal this.
// This file collects such evidence ("signs") for each database copy. Members
// report their signs to the leader. If they show failures, it asks for test
// messages (SendTest), which decide whether the database should fail over to
// another copy.

const (
	hangThreshold   = 10 * time.Second // a mailbox delivery that takes longer counts as a failure
	maxFailureSigns = 3                // failures kept per copy, each for a different mailbox
	signTTL         = 30 * time.Minute // outlasts the default retry intervals, so a failure is kept until its retry
)

// CopyID identifies a copy of a mailbox database.
type CopyID struct {
	Database string
	Addr     directory.Addr
}

// StorageSigns returns recent evidence of whether each copy can store mail: its
// last successful delivery, the latest failures since then, and any deliveries
// that are currently hanging.
func (d *Deliverer) StorageSigns() map[CopyID][]mail.StorageSign {
	now := d.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	all := map[CopyID][]mail.StorageSign{}
	for id, signs := range d.storageSigns {
		d.storageSigns[id] = slices.DeleteFunc(signs, func(s mail.StorageSign) bool { return now.Sub(s.At) > signTTL })
		all[id] = slices.Clone(d.storageSigns[id])
	}
	for _, f := range d.flights {
		to := f.job.Destination
		if to.Database == "" || !f.isHanging() {
			continue
		}
		id := CopyID{Database: to.Database, Addr: to.Addr}
		failure := mail.StorageSign{At: f.started, Mailbox: f.job.Recipients[0].Mailbox(), Text: "no reply to a delivery attempt"}
		all[id] = addSign(all[id], failure)
	}
	return all
}

// isHanging reports whether the delivery f is still in its transport, and has
// been waiting on its server for longer than hangThreshold. Deliverer.mu must
// be held.
func (f *flight) isHanging() bool {
	if f.transportReturned || len(f.job.Recipients) == 0 {
		return false
	}
	// If any of the mailboxes may already have the message, the delivery may
	// start with an IMAP search for it. A delay there says nothing about
	// whether the server can store mail.
	mayBeDuplicate := slices.ContainsFunc(f.job.Recipients, func(r Recipient) bool { return r.MayBeDuplicate })
	mayWaitForIMAP := f.job.Destination.IMAP != "" && mayBeDuplicate && !f.inFinalStep
	return !mayWaitForIMAP && time.Since(f.startedLocalClock) > hangThreshold
}

// recordStorageSigns records what a delivery's results, one for each of
// j.Recipients, show about a mailbox server's ability to store mail. j's
// destination must be a database, and d.mu must be held.
func (d *Deliverer) recordStorageSigns(j *Job, results []RecipientResult, now mail.Time) {
	id := CopyID{Database: j.Destination.Database, Addr: j.Destination.Addr}
	for i, res := range results {
		switch {
		case res.Reply.Code/100 == 2 && !res.Duplicate: // a duplicate writes nothing, so it proves nothing
			d.storageSigns[id] = []mail.StorageSign{{At: now, Stored: true}}
		case res.Down && res.Remote == "": // no server replied, so we couldn't connect
			delete(d.storageSigns, id) // the server is stopped, and old failures won't apply after a restart
		case res.BlamesServer():
			reply := shortenReply(res.Reply)
			failure := mail.StorageSign{
				At:        now,
				Mailbox:   j.Recipients[i].Mailbox(),
				Permanent: reply.Permanent(),
				Text:      reply.String(),
			}
			d.storageSigns[id] = addSign(d.storageSigns[id], failure)
		}
	}
}

// addSign appends a failure to signs, which holds at most one success followed
// by failures, oldest first. It replaces any earlier failure for the same
// mailbox, and drops the oldest failure if there are too many. A success has no
// Mailbox, so it's always kept.
func addSign(signs []mail.StorageSign, failure mail.StorageSign) []mail.StorageSign {
	signs = slices.DeleteFunc(signs, func(s mail.StorageSign) bool { return s.Mailbox == failure.Mailbox })
	oldestFailure := slices.IndexFunc(signs, func(s mail.StorageSign) bool { return !s.Stored })
	if oldestFailure >= 0 && len(signs[oldestFailure:]) >= maxFailureSigns {
		signs = slices.Delete(signs, oldestFailure, oldestFailure+1)
	}
	return append(signs, failure)
}

// BlamesServer reports whether the server greeted us (res.Remote is set) but
// then failed to store the message, for a reason that could affect all of its
// mailboxes.
func (res RecipientResult) BlamesServer() bool {
	failedOnOurSide := res.InternalError || res.Unreadable || res.Postponed
	if res.Reply.Code < 400 || res.Remote == "" || failedOnOurSide {
		return false
	}
	// Rule out errors about the address (X.1.X, or a bare 550 to 553), the
	// mailbox (X.2.X), or the message's content (X.6.X) or size (X.3.4). See
	// RFC 3463. X.2.0 isn't treated as specific to a mailbox, because Dovecot
	// reports its internal errors as 4.2.0.
	_, status, _ := strings.Cut(res.Reply.Enhanced, ".")
	addressError := strings.HasPrefix(status, "1.") || status == "" && res.Reply.Code >= 550 && res.Reply.Code <= 553
	mailboxError := strings.HasPrefix(status, "2.") && status != "2.0"
	messageError := strings.HasPrefix(status, "6.") || status == "3.4"
	return !addressError && !mailboxError && !messageError
}

// testMessage is the format string for test messages. Each gets a new
// Message-ID, because some servers accept duplicates without storing them.
const testMessage = "From: mailraft <postmaster@%[1]s>\r\nTo: <%[2]s>\r\nDate: %[3]s\r\nMessage-ID: <%[4]s@%[1]s>\r\n" +
	"Subject: mailraft test message\r\nAuto-Submitted: auto-generated\r\n\r\n" +
	"This message checks that the server can store mail. You can safely delete it.\r\n"

// SendTest delivers a small test message to a mailbox on the given copy and
// returns the result, or a 451 reply if ctx is done first. The message bypasses
// the queue and has a null sender, so it's never retried or bounced.
func (d *Deliverer) SendTest(ctx context.Context, to CopyID, mailbox string) RecipientResult {
	now := d.Now()
	text := fmt.Sprintf(testMessage, d.Host, mailbox, now.HeaderDate(), rand.Text())
	// Only ctx can stop a test message from taking its final step.
	a := &Attempt{IsTest: true, BeginFinalStep: ctx.Err}
	a.Job = Job{
		ID:          mail.NewID(now, 0 /* index */, int(d.Self)),
		Accepted:    now,
		Content:     mail.Content{Size: int64(len(text))},
		Trace:       mail.Trace{Helo: d.Host, Address: "127.0.0.1", By: d.Host},
		Destination: Destination{Database: to.Database, Addr: to.Addr},
		Recipients:  []Recipient{{Address: mailbox}},
	}
	a.Open = func() (io.ReadSeekCloser, error) {
		return struct {
			io.ReadSeeker
			io.Closer
		}{strings.NewReader(text), io.NopCloser(nil)}, nil
	}

	results := make(chan RecipientResult, 1)
	go func() { results <- d.Transports[to.Addr.Scheme()].Deliver(ctx, a)[0] }() // a hung file system ignores ctx
	select {
	case res := <-results:
		return res
	case <-ctx.Done():
		return RecipientResult{Reply: *mail.Replyf(451, "4.4.2", "timed out waiting for a reply"), Remote: to.Addr.String()}
	}
}
