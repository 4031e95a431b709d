package deliver

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// A mailbox server can pass every connection check and still store no mail, for example when
// its disk is full. Only deliveries show that. This file collects such signs for each copy,
// which is one of the servers that have a mailbox database, and sends test messages. The
// health check of the copies uses both to decide whether a database must fail over.

const (
	hangTime      = 10 * time.Second // a delivery to a mailbox server that takes longer counts as a refusal
	refusalsMax   = 3                // mailboxes that are remembered for each copy
	refusalMemory = 30 * time.Minute // longer than the longest wait between two attempts
)

// CopyID identifies a copy of a mailbox database.
type CopyID struct{ Database, Addr string }

// Signs returns the evidence of whether each copy stores mail: its last stored delivery, its
// latest refusals since then, and a delivery that hangs.
func (d *Deliverer) Signs() map[CopyID][]mail.StorageSign {
	now := d.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	all := map[CopyID][]mail.StorageSign{}
	for id, signs := range d.signs {
		d.signs[id] = slices.DeleteFunc(signs, func(s mail.StorageSign) bool { return now.Sub(s.At) > refusalMemory })
		all[id] = slices.Clone(d.signs[id])
	}
	for _, f := range d.flights {
		to := f.job.Destination
		if to.Database == "" || !f.isHanging() {
			continue
		}
		id := CopyID{Database: to.Database, Addr: to.Addr}
		refusal := mail.StorageSign{At: f.since, Mailbox: f.job.Recipients[0].Address, Text: "no reply to a delivery attempt"}
		all[id] = addSign(all[id], refusal)
	}
	return all
}

// isHanging reports whether a delivery waits for its server for too long. The caller holds Deliverer.mu.
func (f *flight) isHanging() bool {
	if f.answered || len(f.job.Recipients) == 0 {
		return false
	}
	// Before a repeated delivery, the mailbox may be searched by IMAP. A delay there says nothing about storing mail.
	mayWaitForIMAP := f.job.Destination.IMAP != "" && f.job.Recipients[0].Repeated && !f.final
	return !mayWaitForIMAP && time.Since(f.begun) > hangTime
}

// recordSigns remembers what the answers of a mailbox server tell about its storage. The caller holds mu.
func (d *Deliverer) recordSigns(j *Job, answers []RecipientResult, now mail.Time) {
	id := CopyID{Database: j.Destination.Database, Addr: j.Destination.Addr}
	for i, a := range answers {
		switch {
		case a.Reply.Code/100 == 2 && !a.Duplicate: // a duplicate proves nothing, because nothing was written
			d.signs[id] = []mail.StorageSign{{At: now, Stored: true}}
		case a.Down && a.Remote == "": // no connection could be opened
			delete(d.signs, id) // the server was stopped, so earlier refusals say nothing about its next start
		case a.BlamesServer():
			reply := shortenReply(a.Reply)
			refusal := mail.StorageSign{
				At:        now,
				Mailbox:   j.Recipients[i].Address,
				Permanent: reply.Permanent(),
				Text:      reply.String(),
			}
			d.signs[id] = addSign(d.signs[id], refusal)
		}
	}
}

// addSign adds a refusal. It replaces an earlier one for the same mailbox, or the oldest one if there are too many.
func addSign(signs []mail.StorageSign, refusal mail.StorageSign) []mail.StorageSign {
	signs = slices.DeleteFunc(signs, func(s mail.StorageSign) bool { return s.Mailbox == refusal.Mailbox })
	if len(signs) > refusalsMax {
		oldest := slices.IndexFunc(signs, func(s mail.StorageSign) bool { return !s.Stored })
		signs = slices.Delete(signs, oldest, oldest+1)
	}
	return append(signs, refusal)
}

// BlamesServer reports whether a server has greeted us and then failed to store a message, for a
// reason that may concern all its mailboxes.
func (a RecipientResult) BlamesServer() bool {
	causedHere := a.Fault || a.Unreadable || a.Postponed
	if a.Reply.Code < 400 || a.Remote == "" || causedHere {
		return false
	}
	// The codes are those of RFC 3463. Dovecot reports its internal errors as 4.2.0.
	_, status, _ := strings.Cut(a.Reply.Enhanced, ".")
	aboutAddress := strings.HasPrefix(status, "1.") || status == "" && a.Reply.Code >= 550 && a.Reply.Code <= 553
	aboutMailbox := strings.HasPrefix(status, "2.") && status != "2.0"
	aboutMessage := strings.HasPrefix(status, "6.") || status == "3.4"
	return !aboutAddress && !aboutMailbox && !aboutMessage
}

// testMessage has a new Message-ID each time, because some servers accept a duplicate without storing it.
const testMessage = "From: mailraft <postmaster@%[1]s>\r\nTo: <%[2]s>\r\nDate: %[3]s\r\nMessage-ID: <%[4]s@%[1]s>\r\n" +
	"Subject: mailraft test message\r\nAuto-Submitted: auto-generated\r\n\r\n" +
	"This message checks that the server can store mail. You can safely delete it.\r\n"

// SendTest delivers a small message to a mailbox of a copy. The message is not queued and has no
// sender, so it is never repeated or returned.
func (d *Deliverer) SendTest(ctx context.Context, to CopyID, mailbox string) RecipientResult {
	now := d.Now()
	text := fmt.Sprintf(testMessage, d.Host, mailbox, now.HeaderDate(), rand.Text())
	a := &Attempt{IsTest: true, Final: ctx.Err}
	a.Job = Job{
		ID:          mail.NewID(now, 0, int(d.Self)),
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

	scheme, _, _ := strings.Cut(to.Addr, ":")
	answers := make(chan RecipientResult, 1)
	go func() { answers <- d.Transports[scheme].Deliver(ctx, a)[0] }() // a file system that hangs ignores ctx
	select {
	case answer := <-answers:
		return answer
	case <-ctx.Done():
		return RecipientResult{Reply: *mail.Replyf(451, "4.4.2", "timed out waiting for a reply"), Remote: to.Addr}
	}
}
