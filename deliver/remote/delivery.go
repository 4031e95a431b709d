package remote

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// This file runs the mail transaction, from MAIL to the replies after the final
// dot. It has to get each recipient's result right even if the server
// misbehaves, since a false success loses mail and a false rejection bounces
// it:
//
//   - If a rejection may be due to an earlier message on the connection, we
//     retry on a new connection.
//   - If the reply to the final dot is missing or ambiguous, the recipients are
//     marked Uncertain and retried later.
//   - If a reply is unsolicited, or is neither the expected one nor a
//     rejection, the replies are out of sync with our commands (isOutOfSync).
//     We then disregard every rejection in the transaction.
//   - If the server hangs up or sends the wrong number of replies when given
//     several recipients, we send it fewer in future transactions (see
//     limits.go). Otherwise every retry would fail the same way. A 421 reply
//     (isClosing) or a timeout counts as hanging up, and the OnHangup methods
//     ignore all other replies.

// delivery holds the state of one delivery attempt. An attempt is usually a
// single transaction, but can span several transactions or sessions if the
// server limits recipients or messages, or if we fall back to another of the
// domain's servers.
type delivery struct {
	*session // current session, or nil if we couldn't open one
	attempt  *deliver.Attempt
	header   []byte // header fields to prepend to the content
	from     string // encoded reverse-path
	// recipientAddrs holds the encoded addresses, indexed like
	// attempt.Recipients. An invalid one is "", and already has a result.
	recipientAddrs []string
	needsUTF8      bool                      // the message or an address requires SMTPUTF8
	results        []deliver.RecipientResult // one per recipient; Reply.Code is 0 while pending
	// vetoed is set if Attempt.BeginFinalStep told us to stop.
	vetoed         bool
	serversReached int        // number of servers we've had a session with
	peer           netip.Addr // IP address of the last server that accepted a connection

	// These tell a broken account from a broken server; see hangup.go.
	respondsFor       func(recipient string) bool
	respondsForOthers func(suspect string) bool

	// Server limitations.
	limits              *recipientLimits // recipients per transaction, by server
	pipelineSuspensions *recipientLimits // servers for which pipelining is suspended, stored as a limit of noPipelining
	hangups             *sync.Map        // Transport.hangups
	pipelineFailed      bool             // pipelining failed earlier in this delivery
	maxRecipients       int              // recipients per transaction after this delivery hit a limit, or 0

	// State of the current transaction.
	sessionReused     bool  // this isn't the session's first transaction
	pipelined         bool  // the commands through DATA were sent together (see tryPipelining)
	sentIndexes       []int // indexes of recipients sent in RCPT commands
	acceptedIndexes   []int // the subset of sentIndexes that the server accepted
	hasMoreRecipients bool  // some recipients didn't fit and need another transaction
}

// transact runs one transaction for the pending recipients and reports whether
// the session can be reused. If it can and d.hasMoreRecipients is set,
// Transport.useSession runs another. Failures are recorded in d.results.
//
// The only error is errNeedNewConnection, which retries the pending recipients
// on a new connection. Those retries are only limited by the attempt's
// deadline, so each must make progress: it follows a reused session or failed
// pipelining, or some recipient has been given a result.
func (d *delivery) transact() (reusable bool, err error) {
	d.hasMoreRecipients = false
	d.sentIndexes, d.acceptedIndexes = nil, nil
	d.sessionReused = d.transactions > 0
	d.transactions++
	// These depend on what the server supports, and the server can change
	// between transactions.
	d.convertDomainsToASCII()
	d.useNullSenderIfNeeded()
	if r := d.checkSupported(); r != nil {
		d.failPending(*r, false /* down */)
		return true, nil
	}
	chosen := d.chooseRecipients()
	if len(chosen) == 0 {
		return true, nil
	}
	commands := d.newCommands(chosen)
	// With pipelining, this sends all the commands and reads their replies, and
	// runCommand below just returns each stored result. Without it, this does
	// nothing.
	if err := d.tryPipelining(commands); d.isThrottling(err) {
		return d.failTransaction(err), nil
	} else if err != nil {
		return false, errNeedNewConnection
	}

	if d.sessionReused && d.runCommand(commands.reset) != nil {
		return false, errNeedNewConnection
	}
	if err := d.runCommand(commands.mail); err != nil {
		if d.mayBlameReuse(err) {
			// The server may just be limiting messages per connection.
			return false, errNeedNewConnection
		}
		d.failTransaction(err)
		// The server may reject every MAIL on this session, so it's only worth
		// keeping to save a login.
		return d.isAccountRefusal(err) && !d.pipelined, nil
	}
	if err := d.sendRecipients(chosen, commands.rcpts); err != nil {
		if !d.sessionReused { // on a reused session, an earlier transaction could be to blame
			if d.mayBeOneTooMany() {
				d.lowerRecipientLimitOnHangup(err, len(d.sentIndexes)-1, rcptLimitTTL)
			}
			// If a mailbox server hangs up on this recipient but still responds
			// for others, defer only this one, and retry the rest on a new
			// connection.
			if d.isRecipientFailure(err) {
				return false, d.deferLastRecipient(err)
			}
		}
		return d.abortTransaction(err)
	}
	if len(d.acceptedIndexes) == 0 {
		return d.continueAfter(!d.pipelined) // if we pipelined, we've already sent DATA and maybe QUIT
	}

	if err := d.runCommand(commands.data); err != nil {
		if !d.sessionReused {
			d.halveRecipientLimitOnHangup(err)
		}
		r, _ := serverReply(err)
		if d.mayBlameReuse(err) && r.Permanent() {
			return false, errNeedNewConnection // could be a late reply to an earlier transaction
		}
		if r.Permanent() && !requiresAuthOrTLS(r) && d.hasMoreRecipients {
			// The rejection is final, but only for this transaction's
			// recipients. The rest get a transaction of their own.
			result := d.rejectedResult(d.softenClientRejection(r))
			result.RejectsMessage = true
			for _, i := range d.acceptedIndexes {
				d.setResult(i, result)
			}
			return false, errNeedNewConnection
		}
		return d.abortTransaction(err)
	}
	if !d.sendMessage() {
		return false, nil
	}
	if d.target.lmtp {
		return d.continueAfter(d.finishLMTP())
	}
	return d.continueAfter(d.finishSMTP())
}

// continueAfter returns transact's result for a completed transaction,
// requesting a new connection if recipients remain and the session can't be
// reused.
func (d *delivery) continueAfter(reusable bool) (bool, error) {
	if !reusable && d.hasMoreRecipients {
		return false, errNeedNewConnection
	}
	return reusable, nil
}

// chooseRecipients returns the indexes of the recipients for the next
// transaction. It sets d.hasMoreRecipients if they don't all fit. A duplicate
// address is chosen only once, and setResult gives all its recipients the same
// result.
func (d *delivery) chooseRecipients() (chosen []int) {
	isChosen := make(map[string]bool)
	limit := d.limits.get(d.target.addr)
	switch {
	case d.target.settings.MaxRecipients > 0:
		limit = min(limit, d.target.settings.MaxRecipients)
	case d.attempt.ToSmartHost:
		limit = min(limit, deliver.SmartHostRecipients)
	}
	limit = min(limit, cmp.Or(d.maxRecipients, limit))
	if slices.ContainsFunc(d.attempt.Recipients, func(r deliver.Recipient) bool { return r.DeliveredBefore }) {
		// On a repeat delivery, autoReplySuppressionFields puts the recipient's
		// address in a header field, which other recipients must not see.
		limit = 1
	}

	// Start from a different recipient on each attempt, using the first one's
	// attempt count as the offset. Otherwise one that always breaks the
	// connection would block everyone after it.
	offset := d.attempt.Recipients[0].Attempts
	for n := range d.recipientAddrs {
		i := (offset + n) % len(d.recipientAddrs)
		to := d.recipientAddrs[i]
		if to == "" || d.results[i].Reply.Code != 0 || isChosen[to] {
			continue
		}
		if len(chosen) >= limit {
			d.hasMoreRecipients = true
			break
		}
		if r := d.checkUTF8Support(to); r != nil {
			d.setResult(i, deliver.RecipientResult{Reply: *r, Remote: d.serverName})
			continue
		}

		isChosen[to] = true
		chosen = append(chosen, i)
	}
	return chosen
}

// sendRecipients runs RCPT for each chosen recipient, where rcpts[n] is the
// command for chosen[n]. Individual rejections are recorded in d.results. It
// returns an error only if the transaction can't continue.
func (d *delivery) sendRecipients(chosen []int, rcpts []*command) error {
	isFull := false // the server has reported too many recipients
	for n, i := range chosen {
		d.sentIndexes = append(d.sentIndexes, i)
		err := d.runCommand(rcpts[n])
		if err == nil {
			d.acceptedIndexes = append(d.acceptedIndexes, i)
			continue
		}
		if isFull {
			continue // only when pipelining; this rejection may also be due to the limit
		}

		r, ok := serverReply(err)
		if !ok || isClosing(r) || isOutOfSync(err) {
			return err
		}
		r = makeRecipientLimitTemporary(r)
		if isRecipientLimit(r) && len(d.acceptedIndexes) > 0 {
			d.hasMoreRecipients, isFull = true, true
			if !d.pipelined {
				return nil
			}
			continue // the remaining RCPTs were already sent, and some may have been accepted
		}

		if d.mayBlameReuse(err) && mayBeDueToReuse(r) {
			return err
		}
		d.setResult(i, d.rejectedResult(d.softenClientRejection(r)))
	}

	if isFull {
		// Avoid pipelining the excess RCPTs again in every transaction.
		d.maxRecipients = len(d.acceptedIndexes)
	}
	return nil
}

// abortTransaction handles an RCPT or DATA failure that aborts the transaction.
// It returns errNeedNewConnection if an earlier transaction on the connection
// could be the cause. Otherwise it fails all pending recipients, including
// those accepted at RCPT. failTransaction decides whether the session can be
// reused, but it never can if we pipelined, since we've already sent DATA.
func (d *delivery) abortTransaction(err error) (reusable bool, _ error) {
	if isOutOfSync(err) {
		for _, i := range d.sentIndexes {
			// Make it pending again. Its reply may have been meant for another
			// recipient.
			d.setResult(i, deliver.RecipientResult{})
		}
	}
	r, replied := serverReply(err)
	if d.mayBlameReuse(err) && (!replied || isOutOfSync(err) || mayBeDueToReuse(r)) {
		return false, errNeedNewConnection
	}
	return d.failTransaction(err) && !d.pipelined, nil
}

// sendMessage sends the message up to, but not including, the final dot. It
// returns false if the dot must not be sent. If that's because the message is
// incomplete or the server has already replied, it records the failure in
// d.results. If Attempt.BeginFinalStep vetoed the delivery, the recipients stay
// pending.
func (d *delivery) sendMessage() bool {
	content, err := d.attempt.Open()
	if err != nil {
		d.failUnreadable(err)
		return false
	}
	defer content.Close()

	source := &errorReader{Reader: content}
	stopWatching := d.conn.watchForInput()
	message := io.MultiReader(bytes.NewReader(d.header), strings.NewReader(d.autoReplySuppressionFields()), source)
	err = writeText(d.conn, message)

	grace := time.Duration(0)
	if err != nil && source.err == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		grace = lastReplyTimeout // keep reading, since the server may have sent a reason before hanging up
	}
	interrupted := stopWatching(grace)
	switch {
	case source.err != nil:
		d.failUnreadable(source.err)
		return false
	case interrupted || err != nil:
		d.failInterrupted(interrupted, err)
		return false
	}

	d.vetoed = d.attempt.BeginFinalStep() != nil
	return !d.vetoed
}

// errorReader records read errors so that they can be distinguished from write errors.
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

func finalDot() *command { return &command{line: ".", wantCode: "250", timeout: finalTimeout} }

// finishSMTP sends the final dot and applies the single reply to all accepted
// recipients. It lowers the server's recipient limit if the reply is missing,
// but not if it's a 421.
func (d *delivery) finishSMTP() (reusable bool) {
	r, err := d.conn.exchange(finalDot())
	rejection, replied := serverReply(err)
	if err != nil && !replied {
		d.halveRecipientLimitOnHangup(err)
	}
	for _, i := range d.acceptedIndexes {
		if err == nil {
			d.setResult(i, d.acceptedResult(i, r))
		} else {
			d.setResult(i, d.resultAfterDot(err))
		}
	}
	if replied && rejection.Temporary() {
		// The server would defer any remaining recipients too, so don't try them.
		d.failPending(rejection, d.isMailboxServer() && isClosing(rejection))
	}
	// All the accepted recipients have the same reply, so check any of them.
	first := d.results[d.acceptedIndexes[0]]
	if err == nil {
		d.lastAccepted = d.transactions
	}
	d.recordAccountRefusal(err)
	if _, ok := d.refusalCodes(err); ok && !first.Uncertain { // see account.go
		return d.isWorthKeeping(err)
	}
	return !first.Reply.Temporary() // after a 4xx, including an Uncertain result, the connection may not take more mail
}

// finishLMTP sends the final dot and reads one reply per accepted recipient
// (RFC 2033 §4.2). If the connection fails partway, we keep the replies
// received so far and retry only the other recipients. If we can't match
// replies to recipients, all of them are marked Uncertain.
func (d *delivery) finishLMTP() (reusable bool) {
	dot := finalDot()
	connErr := d.conn.send(dot) // once set, we stop reading replies
	replyCount := 0
	var rejected, ambiguous bool

	reusable = true
	for _, i := range d.acceptedIndexes {
		result := d.uncertainResult("no reply")
		if connErr == nil {
			r, err := d.conn.readReply(dot)
			switch _, replied := serverReply(err); {
			case err == nil:
				result = d.acceptedResult(i, r)
				replyCount++
			case replied:
				result = d.resultAfterDot(err)
				rejected = true
				ambiguous = ambiguous || result.Uncertain
				replyCount++
			default:
				connErr = err
			}
		}
		reusable = reusable && !result.Uncertain && !result.Down
		d.setResult(i, result)
	}

	canceled := errors.Is(connErr, net.ErrClosed) // we closed the connection, so the server isn't to blame
	switch {
	case connErr == nil, canceled:
	case replyCount > 0:
		// The server may always send too few replies.
		d.suspendPipelining()
		d.lowerRecipientLimitOnHangup(connErr, 1, rcptLimitTTL)
	default:
		d.halveRecipientLimitOnHangup(connErr)
	}

	if len(d.sentIndexes) > len(d.acceptedIndexes) {
		// Some servers also reply for recipients that they rejected at RCPT,
		// which shifts the replies (see matchReplies). Send QUIT to flush out
		// any extras. A rejection may belong to another recipient, so we trust
		// it only if we're sure that we saw every reply: no result is Uncertain
		// or Down (reusable), and the reply to QUIT arrived.
		surplus, quitErr := d.quit()
		canceled = canceled || errors.Is(quitErr, net.ErrClosed)
		mayBeShifted := rejected && !(reusable && quitErr == nil)
		ambiguous = ambiguous || mayBeShifted || !d.matchReplies(surplus)
		reusable = false
		switch {
		case canceled || connErr != nil: // handled above
		case ambiguous && quitErr != nil:
			d.lowerRecipientLimitOnHangup(quitErr, 1, rcptLimitTTL)
		case ambiguous || len(surplus) > 0:
			d.limitToOneRecipient()
		}
	}

	if ambiguous {
		for _, i := range d.acceptedIndexes {
			d.setResult(i, d.uncertainResult("ambiguous reply"))
		}
	} else if connErr == nil {
		d.forgetHangup()
	}
	return reusable
}

// matchReplies corrects d.results after an LMTP server sent surplus replies to
// the final dot. It returns false if it can't match them to recipients
// unambiguously.
//
// Some servers violate RFC 2033 §4.2 by also replying for recipients that they
// rejected at RCPT. If A was rejected and B accepted, the reply we took for B's
// was really A's, and the surplus one is B's.
func (d *delivery) matchReplies(surplus []mail.Reply) bool {
	if len(surplus) == 0 {
		return true
	}

	var replies []mail.Reply
	for _, i := range d.acceptedIndexes {
		replies = append(replies, d.results[i].Reply)
	}
	replies = append(replies, surplus...)

	isNegative := func(r mail.Reply) bool { return r.Code/100 != 2 }
	if !slices.ContainsFunc(replies, isNegative) {
		return true // all succeeded, so the order doesn't matter
	}

	// Require exactly one reply per RCPT, with a negative one for each
	// recipient that was already rejected.
	if len(replies) != len(d.sentIndexes) {
		return false
	}
	for n, i := range d.sentIndexes {
		if !slices.Contains(d.acceptedIndexes, i) && !isNegative(replies[n]) {
			return false
		}
	}

	for n, i := range d.sentIndexes {
		if !slices.Contains(d.acceptedIndexes, i) {
			continue
		}
		if isNegative(replies[n]) {
			d.setResult(i, d.rejectedResult(replies[n]))
		} else {
			d.setResult(i, d.acceptedResult(i, replies[n]))
		}
	}
	return true
}
