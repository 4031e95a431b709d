package remote

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// This file is the dialogue from MAIL to the replies after the final dot. Its task is to give
// each recipient the right answer even if the server misbehaves, because a wrong success loses
// mail and a wrong refusal returns it. So if an earlier message on the connection may have caused
// a refusal, the recipients are tried on a new connection. If a reply to the final dot is missing
// or unclear, they are marked as uncertain, and get the message again later.
//
// A refusal is not the only problem that would repeat in each attempt. If a server hangs up or miscounts its
// replies when it has several recipients, later transactions with it get fewer recipients (sendFewer, limits).
// Replies are "out of step" if they no longer belong to our commands; then no refusal in the transaction counts.

// delivery is one attempt to deliver a message. It usually takes one transaction, from MAIL
// to the replies after the final dot. It takes more of them, on one session or several, if a
// server limits the number of recipients or of messages, or if a server of a domain is down.
type delivery struct {
	*session // nil if no session could be opened
	attempt  *deliver.Attempt
	header   []byte                    // fields that are added above the content
	from     string                    // reverse-path as sent
	to       []string                  // address of each recipient as sent; empty if it is invalid
	utf8     bool                      // the message or an address needs SMTPUTF8
	answers  []deliver.RecipientResult // for each recipient; Reply.Code is 0 until there is an answer
	denied   bool                      // Attempt.Final has denied the final step, so nothing more may be sent
	servers  int                       // this many servers have begun a transaction
	peer     netip.Addr                // the last connection was accepted at this address

	servesOthers func(suspect string) bool // see Transport.askControl

	// What the server can take:
	limits      *recipientLimits // it knows how many recipients each server takes in a transaction
	groupLimits *recipientLimits // it knows the servers that must get one command at a time
	stepwise    bool             // a group of commands has failed, so this delivery sends one command at a time
	groupMax    int              // recipients for further transactions, after the server has refused more; 0: it has refused none

	// Of the present transaction:
	reused    bool  // the session has had other transactions before
	pipelined bool  // the commands were sent as a group, so the server waits for the message, or has got QUIT
	named     []int // indexes of the recipients that were sent with RCPT
	accepted  []int // indexes of the named recipients that the server accepted
	hasMore   bool  // the server accepts the remaining recipients only in another transaction
}

// transact makes one transaction for the recipients that have no answer yet. It returns
// whether the session can be used for another one. It returns errNewConnection if recipients
// are left that need a new connection.
func (d *delivery) transact() (reusable bool, err error) {
	d.hasMore = false
	d.named, d.accepted = nil, nil
	d.reused = d.transactions > 0
	d.transactions++
	d.encodeDomains()
	d.dropUnsupportedSender()
	if r := d.findUnsupported(); r != nil {
		d.answerRemaining(*r, false)
		return true, nil
	}
	chosen := d.chooseRecipients()
	if len(chosen) == 0 {
		return true, nil
	}
	commands := d.newCommands(chosen)
	if !d.tryPipelining(commands) {
		return false, errNewConnection
	}

	if d.reused && d.run(commands.reset) != nil {
		return false, errNewConnection
	}
	if err := d.run(commands.mail); err != nil {
		if d.reused {
			// The server may only limit the messages on one connection.
			return false, errNewConnection
		}
		d.answerFailure(err)
		return false, nil // the server may refuse every further MAIL on this connection
	}
	if err := d.sendRecipients(chosen, commands.rcpts); err != nil {
		if !d.reused { // otherwise earlier transactions may be the cause
			d.sendFewer(err, len(d.named)-1, rcptLimitTime) // the last RCPT may have been one too many
			if d.isFaultOfRecipient(err) {
				return false, d.deferLastRecipient(err)
			}
		}
		return d.endTransaction(err)
	}
	if len(d.accepted) == 0 {
		return d.continueAfter(!d.pipelined) // after a group, the server waits for the message or has got QUIT
	}

	if err := d.run(commands.data); err != nil {
		if !d.reused {
			d.sendHalf(err)
		}
		r, _ := serverReply(err)
		if d.reused && r.Permanent() {
			return false, errNewConnection // it may be a late reply to an earlier transaction
		}
		if r.Permanent() && !requiresSettings(r) && d.hasMore {
			// The refusal is final, but only for the recipients of this transaction.
			for _, i := range d.accepted { // the remaining recipients get a transaction of their own
				d.setAnswer(i, d.refusedAnswer(r))
			}
			return false, errNewConnection
		}
		return d.endTransaction(err)
	}
	if !d.sendMessage() {
		return false, nil
	}
	if d.target.lmtp {
		return d.continueAfter(d.finishLMTP())
	}
	return d.continueAfter(d.finishSMTP())
}

// continueAfter returns the result of a transaction whose recipients have got their answers.
func (d *delivery) continueAfter(reusable bool) (bool, error) {
	if !reusable && d.hasMore {
		return false, errNewConnection
	}
	return reusable, nil
}

// chooseRecipients returns the indexes of the recipients for the next transaction, one for each address.
func (d *delivery) chooseRecipients() (chosen []int) {
	isChosen := make(map[string]bool)
	limit := d.limits.get(d.target.addr)
	limit = min(limit, cmp.Or(d.target.hop.RecipientsMax, limit)) // as configured
	limit = min(limit, cmp.Or(d.groupMax, limit))
	if slices.ContainsFunc(d.attempt.Recipients, func(r deliver.Recipient) bool { return r.DeliveredBefore }) {
		// The mailbox has accepted this message before, so suppressionFields adds a header field with the
		// address of the recipient. Other recipients must not see that address.
		limit = 1
	}

	// Each attempt begins with another recipient. Otherwise a recipient that always breaks the
	// connection would block all recipients after it.
	first := d.attempt.Recipients[0].Attempts
	for n := range d.to {
		i := (first + n) % len(d.to)
		to := d.to[i]
		if to == "" || d.answers[i].Reply.Code != 0 || isChosen[to] {
			continue
		}
		if len(chosen) >= limit {
			d.hasMore = true
			break
		}
		if r := d.checkCharacters(to); r != nil {
			d.setAnswer(i, deliver.RecipientResult{Reply: *r, Remote: d.name})
			continue
		}

		isChosen[to] = true
		chosen = append(chosen, i)
	}
	return chosen
}

// sendRecipients runs RCPT for the chosen recipients. It returns an error if the transaction
// cannot continue. If the server has only refused some recipients, it returns nil.
func (d *delivery) sendRecipients(chosen []int, rcpts []*command) error {
	isFull := false // the server has said that the transaction has too many recipients
	for n, i := range chosen {
		d.named = append(d.named, i)
		err := d.run(rcpts[n])
		if err == nil {
			d.accepted = append(d.accepted, i)
			continue
		}
		if isFull {
			continue // this refusal may be due to the limit too
		}

		r, ok := serverReply(err)
		if !ok || isClosing(r) || requiresSettings(r) || isOutOfStep(err) {
			return err
		}
		r = correctRcptReply(r)
		if isRecipientLimit(r) && len(d.accepted) > 0 {
			d.hasMore, isFull = true, true
			if !d.pipelined {
				return nil
			}
			continue // the server has got the other commands, and may have accepted some
		}

		if d.reused && mayConcernSession(r) {
			return err
		}
		d.setAnswer(i, d.refusedAnswer(r))
	}

	if isFull {
		d.groupMax = len(d.accepted)
	}
	return nil
}

// endTransaction handles a failure of RCPT or DATA that ends the transaction. It returns
// errNewConnection if an earlier transaction on the connection may be the cause. Otherwise
// the remaining recipients get an answer.
func (d *delivery) endTransaction(err error) (reusable bool, _ error) {
	if isOutOfStep(err) {
		for _, i := range d.named {
			d.setAnswer(i, deliver.RecipientResult{}) // a refusal may have been for another recipient
		}
	}
	r, replied := serverReply(err)
	if d.reused && (!replied || isOutOfStep(err) || mayConcernSession(r)) {
		return false, errNewConnection
	}
	return d.answerFailure(err) && !d.pipelined, nil
}

// sendMessage sends the message without the final dot. It returns false if the dot must not
// be sent: the message is incomplete, the server has replied already, or Attempt.Final
// denies the final step.
func (d *delivery) sendMessage() bool {
	content, err := d.attempt.Open()
	if err != nil {
		d.answerUnreadable(err)
		return false
	}
	defer content.Close()

	source := &errorReader{Reader: content}
	stopListening := d.conn.listen()
	message := io.MultiReader(bytes.NewReader(d.header), strings.NewReader(d.suppressionFields()), source)
	err = writeText(d.conn, message)

	grace := time.Duration(0)
	if err != nil && source.err == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		grace = lastReplyTimeout // the server may have sent its reason before it hung up
	}
	heard := stopListening(grace)
	switch {
	case source.err != nil:
		d.answerUnreadable(source.err)
		return false
	case heard || err != nil:
		d.answerInterrupted(heard, err)
		return false
	}

	d.denied = d.attempt.Final() != nil
	return !d.denied
}

// errorReader records an error of reading, to distinguish it from one of writing.
type errorReader struct {
	io.Reader
	err error
}

func (r *errorReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// finalDot returns the command that ends a message.
func finalDot() *command { return &command{line: ".", positive: "250", timeout: finalTimeout} }

// finishSMTP sends the final dot and reads the reply, which is for all accepted recipients.
func (d *delivery) finishSMTP() (reusable bool) {
	r, err := d.conn.exchange(finalDot())
	refusal, replied := serverReply(err)
	if err != nil && !replied {
		d.sendHalf(err)
	}
	for _, i := range d.accepted {
		if err == nil {
			d.setAnswer(i, d.acceptedAnswer(i, r))
		} else {
			d.setAnswer(i, d.answerAfterDot(err))
		}
	}
	if replied && refusal.Temporary() {
		// The server wants to wait. It would refuse the message for the others, too.
		d.answerRemaining(refusal, d.isMailbox() && isClosing(refusal))
	}
	first := d.answers[d.accepted[0]]
	return !first.Reply.Temporary() // such a server may accept no more messages on this connection
}

// finishLMTP sends the final dot and reads a reply for each accepted recipient (RFC 2033
// §4.2). If the connection breaks, the replies that have arrived count, and only the other
// recipients are tried again. If it is unclear which reply is for which recipient, none of
// them counts.
func (d *delivery) finishLMTP() (reusable bool) {
	dot := finalDot()
	lost := d.conn.send(dot) // why no further reply can be read
	replies := 0
	var refused, unclear bool

	reusable = true
	for _, i := range d.accepted {
		a := d.uncertainAnswer("no reply")
		if lost == nil {
			r, err := d.conn.readReply(dot)
			switch _, replied := serverReply(err); {
			case err == nil:
				a = d.acceptedAnswer(i, r)
				replies++
			case replied:
				a = d.answerAfterDot(err)
				refused = true
				unclear = unclear || a.Uncertain
				replies++
			default:
				lost = err
			}
		}
		reusable = reusable && !a.Uncertain && !a.Down
		d.setAnswer(i, a)
	}

	switch {
	case lost == nil: // the server has counted correctly, so it needs no limit
	case replies > 0:
		d.sendSingly() // a server that sends too few replies does so each time
	default:
		d.sendHalf(lost)
	}

	if len(d.named) > len(d.accepted) {
		// Some servers also reply for the recipients that they refused at RCPT, which shifts
		// the replies. QUIT shows whether there are more replies than there should be.
		surplus, complete := d.quit()
		mayBeShifted := refused && !(reusable && complete)
		unclear = unclear || mayBeShifted || !d.matchReplies(surplus)
		reusable = false
		if unclear || len(surplus) > 0 {
			d.sendSingly()
		}
	}

	if unclear {
		for _, i := range d.accepted {
			d.setAnswer(i, d.uncertainAnswer("ambiguous reply"))
		}
	}
	return reusable
}

// matchReplies corrects the answers if an LMTP server has sent more replies than there are
// accepted recipients. Some servers also reply for the recipients that they refused at RCPT,
// against RFC 2033 §4.2. It returns false if it is unclear which reply is for which
// recipient.
func (d *delivery) matchReplies(surplus []mail.Reply) bool {
	if len(surplus) == 0 {
		return true
	}

	var replies []mail.Reply
	for _, i := range d.accepted {
		replies = append(replies, d.answers[i].Reply)
	}
	replies = append(replies, surplus...)

	isNegative := func(r mail.Reply) bool { return r.Code/100 != 2 }
	if !slices.ContainsFunc(replies, isNegative) {
		return true // all replies are positive, so their order does not matter
	}

	// The replies can be matched only if there is one for each RCPT, and those for refused recipients refuse again.
	if len(replies) != len(d.named) {
		return false
	}
	for n, i := range d.named {
		if !slices.Contains(d.accepted, i) && !isNegative(replies[n]) {
			return false
		}
	}

	for n, i := range d.named {
		if !slices.Contains(d.accepted, i) {
			continue
		}
		if isNegative(replies[n]) {
			d.setAnswer(i, d.refusedAnswer(replies[n]))
		} else {
			d.setAnswer(i, d.acceptedAnswer(i, replies[n]))
		}
	}
	return true
}

// setAnswer sets the answer for a recipient and for the others with the same address.
func (d *delivery) setAnswer(i int, a deliver.RecipientResult) {
	if a.Remote != "" {
		a.TLS, a.Encrypted = d.tls, d.encrypted
	}
	for j, to := range d.to {
		if j == i || to == d.to[i] {
			d.answers[j] = a
		}
	}
}

// answerRemaining gives a reply to all recipients that have no answer. down means that the
// server cannot be used at all, and not only for this message.
func (d *delivery) answerRemaining(r mail.Reply, down bool) {
	d.hasMore = false
	a := deliver.RecipientResult{Reply: r, Down: down}
	if d.session != nil {
		a.Remote, a.TLS, a.Encrypted = d.name, d.tls, d.encrypted
	}
	for i := range d.answers {
		if d.answers[i].Reply.Code == 0 {
			d.answers[i] = a
		}
	}
}

// answerUnreachable answers the remaining recipients if no session could be opened. The
// answers are marked as busy if the server exists and has refused the connection for now.
func (d *delivery) answerUnreachable(to target, err error) {
	d.session = nil
	if greeting, ok := errors.AsType[greetingError](err); ok {
		d.peer = greeting.peer
	}
	if ours, ok := errors.AsType[*mail.Reply](err); ok {
		d.answerRemaining(*ours, true)
		return
	}
	// Temporary even if the greeting is a permanent refusal, which is about the
	// server or about us, and not about the message.
	d.answerRemaining(*mail.Replyf(451, "4.4.1", "cannot connect to %s: %v", to.addr, err), true)

	// A database gets several connections at once, and a proxy in front of it closes the surplus ones without a reply.
	r, _ := serverReply(err)
	hasHungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	isBusy := r.Temporary() || (hasHungUp && d.isMailbox())
	for i := range d.answers {
		d.answers[i].Busy = d.answers[i].Down && isBusy
	}
}

// answerFailure answers the remaining recipients after MAIL, RCPT or DATA has failed. It
// returns whether the session can be used for another transaction.
func (d *delivery) answerFailure(err error) (reusable bool) {
	r, ok := serverReply(err)
	switch {
	case !ok:
		d.answerRemaining(*mail.Replyf(451, "4.4.2", "connection to %s lost: %v", d.name, err), d.isMailbox())
		return false
	case isOutOfStep(err):
		d.answerRemaining(*mail.Replyf(451, "4.5.0", "unexpected reply: %s", r.String()), false)
		return false
	case requiresSettings(r):
		const text = "%s requires authentication or TLS; update the settings for its address: %s"
		d.answerRemaining(*mail.Replyf(451, "4.7.0", text, d.name, r.String()), true)
		return false
	}
	r = correctRefusal(r, d.target)
	aboutServer := isClosing(r) || strings.HasPrefix(r.Enhanced, "4.3.") // RFC 3463
	d.answerRemaining(r, d.isMailbox() && aboutServer)
	return !r.Temporary() // such a server may accept no more messages on this connection
}

// isMailbox reports whether the destination is one of our mailbox servers. Only such a server counts as down after a failed
// transaction. Other mail systems answer 421 or hang up because of one sender, and still accept the mail of other senders.
func (d *delivery) isMailbox() bool { return d.attempt.Destination.Database != "" }

func (d *delivery) answerUnreadable(err error) {
	d.answerRemaining(*mail.Replyf(451, "4.3.0", "cannot read the stored content: %v", err), false)
}

// answerInterrupted answers the accepted recipients if the message could not be sent
// completely. A refusal that the server has sent meanwhile counts. Anything else is
// temporary: without the final dot the server cannot have accepted the message.
// heard means that the server has sent something, or hung up, while the message was sent.
func (d *delivery) answerInterrupted(heard bool, err error) {
	var r mail.Reply
	ok := false
	if heard {
		r, ok = d.conn.readEarlyReply()
		r = correctRefusal(r, d.target)
		err = cmp.Or(err, errEarlyReply)
	}
	if !ok {
		r = *mail.Replyf(451, "4.4.2", "connection to %s lost while sending the message: %v", d.name, err)
	}
	if heard && (!ok || isClosing(r)) {
		d.sendHalf(cmp.Or(d.conn.lost, err))
	}
	d.hasMore = false
	for _, i := range d.accepted {
		d.setAnswer(i, deliver.RecipientResult{Reply: r, Remote: d.name, Down: d.isMailbox() && isClosing(r)})
	}
}

// acceptedAnswer returns the answer for a recipient that the server has accepted after the final
// dot.
func (d *delivery) acceptedAnswer(i int, r mail.Reply) deliver.RecipientResult {
	return deliver.RecipientResult{
		Reply:          r,
		Remote:         d.name,
		Duplicate:      d.target.lmtp && strings.HasSuffix(r.Text, deliver.DuplicateText),
		NotifiesSender: d.notifiesSender(i),
	}
}

// refusedAnswer returns the answer for a recipient that the server has refused.
func (d *delivery) refusedAnswer(r mail.Reply) deliver.RecipientResult {
	r = correctRefusal(r, d.target)

	// A failed notice is dropped without a trace. If the policy of the site's own server refuses it before its content
	// (X.7.X, RFC 3463), that server probably refuses all notices. So the notice waits, and the status reports it.
	if d.attempt.ToNoticeHop && strings.HasPrefix(r.Enhanced, "5.7.") {
		r = *mail.Replyf(451, "4.7.1", "%s", r.String())
	}
	return deliver.RecipientResult{Reply: r, Remote: d.name}
}

// answerAfterDot returns the answer for a reply to the final dot that is not 250, or for a
// missing one.
func (d *delivery) answerAfterDot(err error) deliver.RecipientResult {
	r, ok := serverReply(err)
	switch {
	case !ok:
		return d.uncertainAnswer("no reply")
	case isOutOfStep(err) && r.Code/100 != 2:
		return d.uncertainAnswer("ambiguous reply")
	}
	return deliver.RecipientResult{Reply: correctRefusal(r, d.target), Remote: d.name, Down: d.isMailbox() && isClosing(r)}
}

// uncertainAnswer returns the answer for a recipient if it is unclear whether the server has
// accepted the message. It is sent again, and may arrive twice.
func (d *delivery) uncertainAnswer(problem string) deliver.RecipientResult {
	r := mail.Replyf(451, "4.4.2", "%s from %s after the end of the message, so the recipient may already have it", problem, d.name)
	return deliver.RecipientResult{Reply: *r, Remote: d.name, Uncertain: true}
}
