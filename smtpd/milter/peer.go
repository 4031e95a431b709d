package milter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// peer conducts the dialogue with one mail filter for one SMTP client. It sends the commands,
// and remembers what the filter has decided. A decision can apply to a recipient, to the
// message or to the client, and the filter must not be asked again about what it has decided.
//
// Connections to a filter are limited, so another session may take the connection while this
// client is idle. Each use of conn therefore begins with lockConn.
type peer struct {
	filter *Filter
	conn   *conn // nil if not connected

	// About the SMTP client.
	refusal error   // the filter has rejected the client with this reply
	trusts  bool    // the filter has accepted the client, and checks none of its messages
	greeted *Sender // the greeting that the filter knows; nil if none

	// About the current message.
	inMessage bool          // the filter has got a part of the message, and has not decided
	done      bool          // the filter gets no more of the message
	discards  bool          // the filter wants the message to be discarded
	skipsBody bool          // the filter wants no more of the body
	answered  bool          // the filter has answered a command of the message
	took      time.Duration // spent waiting for the filter's answers
}

// startMessage resets what belongs to the previous message.
func (p *peer) startMessage() {
	p.inMessage, p.discards, p.skipsBody, p.answered = false, false, false, false
	p.done = p.trusts
	p.took = 0
}

// introduce connects to the filter if necessary, and sends it the client's address and greeting
// (EHLO or HELO), unless the filter knows them. If the filter has rejected the client earlier,
// introduce returns that reply again.
func (p *peer) introduce(ctx context.Context, client *Client, sender *Sender) error {
	if p.refusal != nil || p.done {
		return p.refusal
	}

	if p.conn != nil && !p.conn.slot.lock() {
		p.conn = nil // another session has taken the connection since the last message
	}
	p.inMessage = true

	if p.conn == nil {
		var err error
		if p.conn, err = p.filter.open(ctx); err != nil {
			return err
		}
		p.greeted = nil
		err = p.ask(cmdConnect, client.connectData(), client.connectMacros())
		if err != nil || p.done {
			return err
		}
	}

	if sender.sameGreeting(p.greeted) {
		return nil
	}
	p.greeted = new(*sender)
	return p.ask(cmdHelo, encodeStrings(sender.Helo), sender.helloMacros())
}

// errDisconnected means that the connection was lost earlier in the same message.
var errDisconnected = errors.New("connection lost earlier in this transaction")

// lockConn keeps other sessions from taking the connection. It returns an error if
// there is no connection any more.
func (p *peer) lockConn() error {
	switch {
	case p.conn == nil:
		return errDisconnected
	case !p.conn.slot.lock():
		p.conn = nil
		p.inMessage = false
		return errRevoked
	}
	return nil
}

func (p *peer) unlockConn() {
	if p.conn != nil {
		p.conn.slot.unlock(p.inMessage)
	}
}

// ask sends a command with its macros (pairs of name and value that describe the session),
// and handles the answer. It returns nil if the session can continue, the filter's refusal as
// a *mail.Reply, or another error if the filter failed.
func (p *peer) ask(cmd byte, data []byte, macros []string) error {
	if err := p.lockConn(); err != nil {
		return err
	}
	defer p.unlockConn()
	if !p.conn.wantsCommand(cmd) {
		return nil
	}

	if len(macros) > 0 {
		p.conn.addPacket(cmdMacro, append([]byte{cmd}, encodeStrings(macros...)...))
	}
	p.conn.addPacket(cmd, data)
	timeout := p.timeout(cmd)
	begun := time.Now()
	if err := p.conn.flush(timeout); err != nil {
		return fmt.Errorf("send %q: %w", cmd, err)
	}

	if !p.conn.answersCommand(cmd) {
		return nil
	}
	code, answer, err := p.conn.receive(timeout)
	p.took += time.Since(begun)
	if err != nil {
		return fmt.Errorf("response to %q: %w", cmd, err)
	}
	p.filter.recordAnswer()
	return p.handleAnswer(cmd, code, answer)
}

// askFinal sends the end of the message, and passes the changes that the filter requests to collect.
// It returns the same errors as ask, and those of collect.
func (p *peer) askFinal(macros []string, collect func(change) error) error {
	if err := p.lockConn(); err != nil {
		return err
	}
	defer p.unlockConn()

	p.conn.addPacket(cmdMacro, append([]byte{cmdEnd}, encodeStrings(macros...)...))
	p.conn.addPacket(cmdEnd, nil)
	begun := time.Now()
	if err := p.conn.flush(p.filter.cfg.Content); err != nil {
		return fmt.Errorf("send end of message: %w", err)
	}

	for {
		code, data, err := p.conn.receive(p.filter.cfg.Content)
		if err != nil {
			return fmt.Errorf("response to end of message: %w", err)
		}
		if !isChange(code) {
			p.filter.recordAnswer()
			p.took += time.Since(begun)
			return p.handleAnswer(cmdEnd, code, data)
		}
		if err := collect(change{code: code, data: data}); err != nil {
			return err
		}
	}
}

// wantsLeadingSpace reports whether header values include the space after the colon,
// in both directions.
func (p *peer) wantsLeadingSpace() bool {
	return p.conn != nil && p.conn.flags&flagLeadingSpace != 0
}

func (p *peer) timeout(cmd byte) time.Duration {
	switch cmd {
	case cmdHeader, cmdEOH, cmdBody, cmdEnd:
		return p.filter.cfg.Content
	}
	return p.filter.cfg.Command
}

// handleAnswer handles the answer to a command. Depending on the command, the answer
// applies to the client, to the message, or to one recipient.
// The result is that of ask. An answer that is not allowed for the command is a protocol error.
func (p *peer) handleAnswer(cmd, code byte, data []byte) error {
	aboutClient := cmd == cmdConnect || cmd == cmdHelo
	p.answered = p.answered || !aboutClient

	switch code {
	case rspContinue:
		if cmd == cmdEnd {
			p.filter.countVerdict("accept")
			p.recordDecision()
		}
		return nil
	case rspSkip:
		if cmd == cmdBody {
			p.skipsBody = true
			return nil
		}
	case rspAccept:
		p.filter.countVerdict("accept")
		p.done = true
		if aboutClient {
			p.trusts = true
			p.quit()
		}
		p.recordDecision()
		return nil
	case rspDiscard:
		if !aboutClient {
			p.filter.countVerdict("discard")
			p.discards, p.done = true, true
			p.recordDecision()
			return nil
		}
	case rspReject, rspTempfail, rspReply, rspShutdown:
		return p.handleRefusal(cmd, code, data)
	}
	return fmt.Errorf("unexpected response %q to %q: %w", code, cmd, errProtocol)
}

// handleRefusal returns the reply for the client. After the refusal of a recipient,
// the message continues with the other recipients.
func (p *peer) handleRefusal(cmd, code byte, data []byte) error {
	var r *mail.Reply
	switch code {
	case rspReject:
		r = reply.FilterReject.Reply()
	case rspTempfail:
		r = reply.FilterTempfail.Reply()
	case rspShutdown:
		r = reply.FilterShutdown.Reply()
	case rspReply:
		if r = parseReply(data); r == nil {
			return fmt.Errorf("reply %.100q: %w", data, errProtocol)
		}
	}

	if r.Temporary() {
		p.filter.countVerdict("tempfail")
	} else {
		p.filter.countVerdict("reject")
	}

	switch cmd {
	case cmdRcpt:
		return r
	case cmdConnect, cmdHelo:
		p.refusal = r
		p.quit()
	}
	p.recordDecision()
	return r
}

// recordDecision notes that the filter has decided about the message, and now
// expects the next one.
func (p *peer) recordDecision() {
	p.inMessage = false
	if p.answered {
		p.filter.countMessage(p.took)
		p.answered = false
	}
}

// abort cancels the message at the filter, unless the filter has already decided.
func (p *peer) abort() {
	if !p.inMessage || p.lockConn() != nil {
		return
	}
	p.inMessage = false
	defer p.unlockConn()
	p.conn.addPacket(cmdAbort, nil)
	if err := p.conn.flush(p.filter.cfg.Command); err != nil {
		p.fail(err)
	}
}

// skipLarge ends the check because the message is larger than the filter's limit.
func (p *peer) skipLarge() {
	p.filter.countVerdict("too-large")
	p.abort()
	p.done = true
}

// fail closes the connection after an error, and records that the filter does not work. The
// exceptions are errBusy (all connections are in use) and errRecentFailure (another session has just
// failed to connect), because this session has not even tried to reach the filter.
func (p *peer) fail(err error) {
	p.filter.countVerdict("failed")
	if !errors.Is(err, errBusy) && !errors.Is(err, errRecentFailure) {
		p.filter.recordFailure(err)
	}
	p.disconnect((*conn).close)
}

// quit ends the session at the filter.
func (p *peer) quit() { p.disconnect((*conn).quit) }

// disconnect ends the connection with the given method, unless another session has taken it.
func (p *peer) disconnect(end func(*conn)) {
	if p.lockConn() == nil {
		end(p.conn)
		p.conn.slot.free()
	}
	p.conn = nil
	p.inMessage = false
}
