package deliver

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/emersion/go-msgauth/dkim"

	"mailraft/deliver/dsn"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file generates delivery status notifications (DSNs, RFC 3464). Each DSN
// is queued as a new message. If the application has a webhook, it's an event
// instead, which differs only in its format and destination.
//
// A bounce is committed to the replicated state in the same report that marks
// its recipients as failed, so a crash can't drop a recipient silently.
//
// The other DSNs report a successful delivery, a delay, or the expansion of a
// group into its members. The state machine decides which of them the sender is
// owed, and they reach us as a job's PendingDSNs. Those jobs have their own
// queue, mail.DSNQueue, so that deliveries never wait for them.

// errDSNGeneration means that a DSN can't be generated, and retrying won't help.
var errDSNGeneration = errors.New("cannot generate DSN")

// addBounce adds a bounce to report if any recipients failed and the sender
// asked to be notified. The bounce's content is replicated before the report
// refers to it. If addBounce returns an error, the caller must defer the failed
// recipients instead.
func (d *Deliverer) addBounce(j *Job, report *mail.AttemptResult, now mail.Time) (err error) {
	// Don't bounce if there's no sender to notify, or for a resubmission.
	if j.NullSender || j.SuppressDSN || j.ReversePath == "" {
		return nil
	}
	n := d.newDSN(j, now)
	n.Recipients = failedRecipients(j, report.Outcomes, now)
	if len(n.Recipients) == 0 {
		return nil
	}
	report.Bounce, err = d.storeDSN(j, n, j.Return == mail.ReturnFull)
	return err
}

// failedRecipients returns the bounce's entries: one for each failed or expired
// recipient that the sender wants failure notifications for.
func failedRecipients(j *Job, outcomes []mail.Outcome, now mail.Time) (failed []dsn.Recipient) {
	byIndex := j.recipientsByIndex()
	for _, o := range outcomes {
		r := byIndex[o.Recipient]
		if !o.Result.IsFailure() || !r.DSN.Notify.Wants(mail.NotifyFailure) {
			continue
		}
		failed = addRecipient(failed, r, dsn.Recipient{
			Action: dsn.Failed,
			// This is the client's ORCPT parameter, whereas r.Original is the
			// address that it gave in RCPT TO.
			ORCPT:       r.DSN.ORCPT,
			Reply:       o.Reply,
			Remote:      o.Remote,
			LastAttempt: now,
			// Without a destination address, no server was contacted and the
			// reply is our own.
			Tried: j.Destination.Addr != "",
			Index: o.Recipient,
		})
	}
	return failed
}

// addRecipient appends entry, the DSN entry for r, to list, after removing
// anything that the sender shouldn't see.
//
// The entry only shows the address that the sender used (r.Original), so that
// outsiders can't discover the mailbox behind an alias or the members of a
// group (r.Address). A group's members are merged into one entry per action,
// such as "failed" or "delayed".
//
// The server's name and reply text are withheld if the two addresses differ,
// since they may reveal the hidden one, and in "delivered" entries, where they
// only describe how the mailbox is stored. Text from an operator who bounced
// the message is always kept, because it was written for the sender.
func addRecipient(list []dsn.Recipient, r Recipient, entry dsn.Recipient) []dsn.Recipient {
	entry.Final = cmp.Or(r.Original, r.Address)
	if strings.EqualFold(entry.Final, r.Address) && entry.Action != dsn.Delivered {
		return append(list, entry)
	}
	entry.Remote = ""
	// A zero Code means that there's no reply to hide.
	if entry.Reply.Code != 0 && !r.BouncedByOperator {
		entry.Reply.Text = "for details, contact the postmaster and include the queue ID"
	}
	if slices.ContainsFunc(list, func(o dsn.Recipient) bool { return o.Action == entry.Action && o.Final == entry.Final }) {
		return list
	}
	return append(list, entry)
}

// runDSNJob sends a single DSN covering all of the job's PendingDSNs, and
// reports to the queue that the sender has been notified. If the DSN can't be
// stored, the job remains due. If it can't be generated at all, the job is
// reported as done, since retrying wouldn't help.
func (d *Deliverer) runDSNJob(f *flight) {
	j, now := f.job, d.Now()
	n := d.newDSN(j, now)
	report := mail.AttemptResult{ID: j.ID}
	for i := range j.PendingDSNs {
		p := &j.PendingDSNs[i]
		n.Recipients = addRecipient(n.Recipients, p.Recipient, p.dsnRecipient())
		report.Notified = append(report.Notified, mail.DSNEvent{Recipient: p.Index, Event: p.Event})
	}

	submission, err := d.storeDSN(j, n, false /* whole */) // only bounces may include the whole message
	if errors.Is(err, errDSNGeneration) {
		d.Logger.Error("cannot generate DSN, sender will not be notified", "id", j.ID, "error", err)
		err = nil
	}

	report.StatusDSN = submission
	if !d.finishDSNJob(f, now, report, err) {
		return
	}

	if submission != nil {
		d.Logger.Info("DSN sent", "id", j.ID, "message_id", j.Fields.MessageID, "to", j.ReversePath, "events", len(j.PendingDSNs))
	}
	// The flight ends once this report is applied. A finished DSN should never
	// become due again, but if one does, the repeatGuard uses the finished list
	// to delay it, so that the sender isn't flooded.
	d.reporter.add(&pendingReport{flight: f, report: report, finished: j.workIDs()})
	// The job's slot is now free, so wake the loop to start another job.
	d.Kick()
}

// finishDSNJob releases a DSN job's concurrency slot. err is the error from
// storing the DSN, if any. If it's nil, finishDSNJob returns true and the
// caller must submit report. Otherwise it ends the flight and returns false.
//
// The DSN queue's circuit breaker treats storage as its destination: success
// closes it, and an error opens it so that the other DSN jobs back off.
func (d *Deliverer) finishDSNJob(f *flight, now mail.Time, report mail.AttemptResult, err error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	// A DSN job has no transport, but this is what marks it as no longer running.
	f.transportReturned = true
	f.circuit.running--
	d.poolFor(f.job.Destination).releaseSlot(f)
	if err != nil {
		d.Logger.Warn("cannot store DSN, will retry", "id", f.job.ID, "error", err)
		f.circuit.recordDown(now, f.circuitGeneration, f.job.ID, false /* expired */, *mail.Replyf(451, "4.3.0", "%v", err))
		d.endFlight(f)
		return false
	}
	f.circuit.recordUp()
	f.circuit.adjustConcurrency(true /* finished */, false /* replyLost */, now)
	d.countOutcomes(f, report)
	return true
}

func (p *PendingDSN) dsnRecipient() dsn.Recipient {
	r := dsn.Recipient{
		Action:      dsn.Delivered,
		ORCPT:       p.DSN.ORCPT,
		Reply:       p.Reply,
		Remote:      p.Remote,
		LastAttempt: p.LastAttempt,
		Tried:       p.Reply.Code != 0,
		Index:       p.Index,
	}
	r.Reply.Text = directory.HideLogins(r.Reply.Text)

	switch {
	case p.Event == mail.NotifyDelay:
		r.Action = dsn.Delayed
	case p.Event == groupExpanded:
		r.Action = dsn.Expanded
	case p.Relayed:
		r.Action = dsn.Relayed
	}
	return r
}

func (d *Deliverer) newDSN(j *Job, now mail.Time) *dsn.Notification {
	id, _ := j.OriginalIDAndTime() // the only one that the sender knows
	return &dsn.Notification{
		Host:       d.Host,
		ID:         id,
		EnvelopeID: j.EnvelopeID,
		Arrival:    j.Accepted,
		Expires:    d.expiryOf(j),
		Now:        now,
		Subject:    j.Fields.Subject,
		MessageID:  j.Fields.MessageID,
	}
}

// storeDSN renders n, stores it on enough members to be durable, and
// returns the submission that will queue it. The DSN includes the original
// message if whole is set, and only its headers otherwise. If the sender's
// address is invalid, storeDSN returns nil, nil. A panic is returned as
// errDSNGeneration, so that one bad message can't crash the member.
func (d *Deliverer) storeDSN(j *Job, n *dsn.Notification, whole bool) (s *mail.Submission, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("write DSN for %s: %w: %v", j.ID, errDSNGeneration, r)
		}
	}()

	sender, err := mail.ParseAddress(j.ReversePath)
	if err != nil {
		d.Logger.Warn("cannot notify the sender: invalid sender address", "id", j.ID)
		return nil, nil
	}
	n.To = sender.String()

	s = &mail.Submission{
		Envelope: mail.Envelope{Recipients: []string{n.To}, Relay: j.IsOwn},
		Trace:    mail.Trace{Helo: d.Host, Address: "127.0.0.1", By: d.Host, Protocol: "local"},
		Primary:  d.Self,
	}
	var text *bytes.Buffer
	if j.Application.Webhook != "" {
		text, err = writeEvent(j, n, s)
	} else {
		text, err = d.writeDSN(j, n, whole, s)
	}
	if err != nil {
		return nil, fmt.Errorf("write DSN for %s: %w: %w", j.ID, errDSNGeneration, err)
	}

	if s.Content, s.Holders, err = d.upload(text); err != nil {
		return nil, fmt.Errorf("store DSN for %s: %w", j.ID, err)
	}
	return s, nil
}

// writeDSN renders n as a signed message, and describes that in s.
func (d *Deliverer) writeDSN(j *Job, n *dsn.Notification, whole bool, s *mail.Submission) (*bytes.Buffer, error) {
	if err := d.readOriginal(j, n, whole); err != nil {
		d.Logger.Warn("cannot read the original message, omitting it from the DSN", "id", j.ID, "error", err)
	}

	var text bytes.Buffer
	written, err := n.Write(&text)
	if err != nil {
		return nil, err
	}
	s.Fields, s.Envelope.UTF8, s.Envelope.EightBit = written.Fields, written.UTF8, written.EightBit
	return d.signDSN(j, &text), nil
}

// writeEvent renders n for the webhook of j's application, and describes that in s.
func writeEvent(j *Job, n *dsn.Notification, s *mail.Submission) (*bytes.Buffer, error) {
	event := n.Event(j.Application.Name)
	s.Fields.Subject = event.Type
	s.Envelope.Webhook, s.Envelope.IsUpdate = j.Application.Webhook, event.Type != dsn.EventFailed

	var text bytes.Buffer
	err := mail.NewJSONEncoder(&text).Encode(event)
	return &text, err
}

// signDSN adds a DKIM signature to text, without which DMARC checks would
// reject the DSN. Signing happens before replication, so another member can
// deliver the DSN without having the key. If there's no usable key, signDSN
// returns text unchanged.
func (d *Deliverer) signDSN(j *Job, text *bytes.Buffer) *bytes.Buffer {
	if d.SigningKey == nil {
		return text
	}
	key, err := d.SigningKey()
	if key == nil && err == nil {
		return text
	}
	var signed bytes.Buffer
	if err == nil {
		err = dkim.Sign(&signed, bytes.NewReader(text.Bytes()), key)
	}
	if err != nil {
		d.Logger.Warn("cannot sign DSN, sending it without a DKIM signature", "id", j.ID, "error", err)
		return text
	}
	return &signed
}

// readOriginal loads the part of j's message that the DSN will quote into
// n.Original. That's the entire message if whole is set and the message is
// suitable for embedding, and otherwise just the header.
func (d *Deliverer) readOriginal(j *Job, n *dsn.Notification, whole bool) error {
	r, err := d.open(j)
	if err != nil {
		return err
	}
	defer r.Close()
	if whole {
		// r yields the stored content with j.Overlay applied, which can change
		// its size.
		n.Original, n.Whole, err = dsn.ReadMessage(r, j.Overlay.Size(j.Content.Size))
	} else {
		n.Original, err = dsn.ReadHeader(r)
	}
	return err
}
