package remote

import (
	"cmp"
	"errors"
	"io"
	"strings"
	"syscall"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// This file turns a server's replies, and connection failures, into results for
// a delivery's recipients.

// statusUnreachable is the enhanced status code for a failure to connect or to
// exchange greetings.
const statusUnreachable = "4.4.1"

// setResult sets the result for recipient i and any others with the same
// address. If it names a server, the session's TLS details are added.
func (d *delivery) setResult(i int, result deliver.RecipientResult) {
	if result.Remote != "" {
		result.TLS, result.Encrypted = d.tlsDescription, d.encrypted
	}
	for j, to := range d.recipientAddrs {
		if j == i || to == d.recipientAddrs[i] {
			d.results[j] = result
		}
	}
}

// failPending sets the reply r for every recipient that doesn't have one yet.
// down sets RecipientResult.Down.
func (d *delivery) failPending(r mail.Reply, down bool) {
	d.setPending(deliver.RecipientResult{Reply: r, Down: down})
}

// setPending sets the result for every recipient that doesn't have one yet.
func (d *delivery) setPending(result deliver.RecipientResult) {
	d.hasMoreRecipients = false
	if d.session != nil {
		result.Remote, result.TLS, result.Encrypted = d.serverName, d.tlsDescription, d.encrypted
	}
	for i := range d.results {
		if d.results[i].Reply.Code == 0 {
			d.results[i] = result
		}
	}
}

// failUnreachable defers the pending recipients after we failed to open a
// session. The results are marked Busy if the server is up but temporarily
// turning connections away.
func (d *delivery) failUnreachable(to target, err error) {
	d.session = nil
	if setupErr, ok := errors.AsType[setupError](err); ok {
		d.peer = setupErr.peer
	}
	if ownReply, ok := errors.AsType[*mail.Reply](err); ok {
		d.setPending(deliver.RecipientResult{Reply: *ownReply, Down: true, LoginRejected: isLoginRejected(err)})
		return
	}
	// Defer even after a 5xx greeting, which concerns the server or us rather
	// than this message.
	d.failPending(*mail.Replyf(451, statusUnreachable, "cannot connect to %s: %v", to.addr, err), true /* down */)

	// We open several connections to a mailbox database, and a proxy in front
	// of it may close the excess ones without replying. Treat that as busy too.
	r, _ := serverReply(err)
	hasHungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	isBusy := r.Temporary() || (hasHungUp && d.isMailboxServer())
	for i := range d.results {
		d.results[i].Busy = d.results[i].Down && isBusy
	}
}

// failTransaction fails the pending recipients after an error from MAIL, RCPT
// or DATA. It reports whether the session can be reused.
func (d *delivery) failTransaction(err error) (reusable bool) {
	r, ok := serverReply(err)
	switch {
	case !ok:
		d.failPending(*mail.Replyf(451, "4.4.2", "connection to %s lost: %v", d.serverName, err), d.isMailboxServer())
		return false
	case isOutOfSync(err):
		d.failPending(*mail.Replyf(451, "4.5.0", "unexpected reply: %s", r.String()), false /* down */)
		return false
	}
	result := d.rejectedResult(d.softenClientRejection(r))
	result.RejectsMessage = len(d.sentIndexes) == 0 || len(d.acceptedIndexes) > 0 // MAIL or DATA
	isSystemError := strings.HasPrefix(result.Reply.Enhanced, "4.3.")             // RFC 3463
	result.Down = d.isMailboxServer() && (requiresAuthOrTLS(r) || isClosing(result.Reply) || isSystemError)
	d.setPending(result)
	// After a 4xx, the server may not take more mail on this connection.
	return !result.Reply.Temporary() || d.isWorthKeeping(err)
}

// isMailboxServer reports whether the destination is one of our mailbox servers.
// Only those are marked Down after a failed transaction. Other mail systems may
// reply 421 or 530, or hang up, for one sender while still accepting mail from others.
func (d *delivery) isMailboxServer() bool { return d.attempt.Destination.Database != "" }

func (d *delivery) failUnreadable(err error) {
	d.failPending(*mail.Replyf(451, "4.3.0", "cannot read the stored content: %v", err), false /* down */)
}

// failInterrupted fails the accepted recipients when we couldn't send the whole
// message. Any that didn't fit in this transaction stay pending. interrupted
// means that the server sent data or hung up while we were sending, and err is
// the write error, if any. If the server sent a rejection, we use that.
// Anything else is a temporary failure, since it can't have accepted the
// message without the final dot.
func (d *delivery) failInterrupted(interrupted bool, err error) {
	var r, rejection mail.Reply
	isRejected := false
	if interrupted {
		if r, isRejected = d.conn.readEarlyReply(); isRejected {
			rejection = d.nextHopRejection(r)
		}
		r = softenRejection(r, d.target)
		err = cmp.Or(err, errEarlyReply)
	}
	if !isRejected {
		r = *mail.Replyf(451, "4.4.2", "connection to %s lost while sending the message: %v", d.serverName, err)
	}
	if interrupted && (!isRejected || isClosing(r)) {
		d.halveRecipientLimitOnHangup(cmp.Or(d.conn.watchErr, err))
	}
	d.hasMoreRecipients = false
	for _, i := range d.acceptedIndexes {
		d.setResult(i, d.contentResult(r, rejection))
	}
}

// contentResult returns the result for a recipient that the server accepted
// before the message itself failed with r. rejection is from nextHopRejection.
func (d *delivery) contentResult(r, rejection mail.Reply) deliver.RecipientResult {
	return deliver.RecipientResult{
		Reply:          r,
		Remote:         d.serverName,
		Down:           d.isMailboxServer() && isClosing(r),
		Rejection:      rejection,
		AfterContent:   true,
		RejectsMessage: !d.target.lmtp, // LMTP replies for each recipient
	}
}

// nextHopRejection returns the value of RecipientResult.Rejection, given the
// server's reply.
func (d *delivery) nextHopRejection(r mail.Reply) mail.Reply {
	isOwnHop := d.target.settings.Key() == d.attempt.Destination.Addr.Key()
	if !r.Permanent() || !isOwnHop || d.isMailboxServer() || d.target.isMX() {
		return mail.Reply{}
	}
	return r
}

// acceptedResult returns the result for recipient i, given a successful reply
// to the final dot.
func (d *delivery) acceptedResult(i int, r mail.Reply) deliver.RecipientResult {
	return deliver.RecipientResult{
		Reply:          r,
		Remote:         d.serverName,
		NotifiesSender: d.notifiesSender(i),
	}
}

// rejectedResult returns the result for a recipient that the server rejected
// with r. softenRejection makes some permanent rejections temporary.
func (d *delivery) rejectedResult(r mail.Reply) deliver.RecipientResult {
	rejection := d.nextHopRejection(r)
	switch {
	case requiresAuthOrTLS(r) && d.usesAccount():
		r = *mail.Replyf(451, "4.7.0", "%s may not allow this sender for our account: %s", d.serverName, r.String())
	case requiresAuthOrTLS(r):
		const text = "%s requires authentication or TLS; update the settings for its address: %s"
		r = *mail.Replyf(451, "4.7.0", text, d.serverName, r.String())
	}
	r = softenRejection(r, d.target)

	// ToNotificationHop means that this is one of our own DSNs, going to the server
	// set in notification-next-hop. A DSN that bounces is silently dropped, and a
	// server that rejects one for policy reasons (X.7.X, RFC 3463) before
	// seeing the content is probably rejecting them all. Defer it instead, so
	// that the problem shows up in the status. The same goes for any rejection
	// of MAIL, except for the message's size.
	rejectsSender := len(d.sentIndexes) == 0 && r.Permanent() && r.Code != 552 && r.Enhanced != "5.3.4"
	if d.attempt.ToNotificationHop && (rejectsSender || strings.HasPrefix(r.Enhanced, "5.7.")) {
		r = *mail.Replyf(451, "4.7.1", "%s", r.String())
	}
	return deliver.RecipientResult{Reply: r, Remote: d.serverName, Rejection: rejection}
}

// resultAfterDot returns the result when the reply to the final dot is missing
// or isn't 250. Any other 2xx reply still counts as a success.
func (d *delivery) resultAfterDot(err error) deliver.RecipientResult {
	r, ok := serverReply(err)
	switch {
	case !ok:
		return d.uncertainResult("no reply")
	case isOutOfSync(err) && r.Code/100 != 2:
		return d.uncertainResult("ambiguous reply")
	}
	return d.contentResult(softenRejection(r, d.target), d.nextHopRejection(r))
}

// uncertainResult returns the result for when we can't tell whether the server
// accepted the message. It will be retried and may arrive twice.
func (d *delivery) uncertainResult(problem string) deliver.RecipientResult {
	r := mail.Replyf(451, "4.4.2", "%s from %s after the end of the message, so the recipient may already have it", problem, d.serverName)
	return deliver.RecipientResult{Reply: *r, Remote: d.serverName, Uncertain: true}
}
