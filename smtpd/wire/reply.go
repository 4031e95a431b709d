package wire

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file handles replies, both go-smtp's and our own. go-smtp doesn't expose
// its session state, so we infer it from each reply and c.verb, the command that
// the reply is for. For example, a 250 in reply to MAIL means that a transaction
// is open. c.verb can also be a pseudo-verb, or empty between commands.
//
// We also count rejections here, and disconnect clients that cause too many.

// replies is a connection's output state. To support pipelining, replies are
// buffered and flushed together before the next network read (RFC 2920 §3.2),
// or sooner if they're overdue.
type replies struct {
	outbuf           []byte
	partial          []byte   // incomplete line written by go-smtp
	helloLines       []string // lines of go-smtp's EHLO or HELO reply so far
	pending354       []byte   // the 354 reply to DATA, held back until Message.Next is called
	dropLibraryReply bool     // discard go-smtp's next reply, because we made up the command or aborted the message
	closeAfterReply  bool     // the final reply has been queued; don't read any more commands

	lastIO time.Time // when we last read from the client or flushed replies
}

// Write implements net.Conn. It takes go-smtp's replies and buffers them for
// the client, replacing or dropping them where necessary.
func (c *Conn) Write(p []byte) (int, error) {
	if err := c.ensureSetup(); err != nil {
		return 0, err
	}
	c.partial = append(c.partial, p...)
	complete := bytes.LastIndexByte(c.partial, '\n') + 1
	for line := range bytes.Lines(c.partial[:complete]) {
		c.handleReplyLine(line)
	}
	c.partial = bytes.Clone(c.partial[complete:]) // copy so that an idle connection doesn't retain a large buffer
	if len(c.outbuf) > flushThreshold {
		if err := c.flushEarly(); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// repliesOverdue reports whether the buffered replies should be sent before we
// handle more pipelined commands. The client has a timeout for each reply, and
// the delays caused by a tarpit or a slow filter would otherwise add up.
func (c *Conn) repliesOverdue() bool {
	return len(c.outbuf) > 0 && len(c.unread()) > 0 && time.Since(c.lastIO) > maxReplyHold
}

// flushEarly sends the buffered replies without waiting for the next network
// read. If that fails, no more commands are read.
func (c *Conn) flushEarly() error {
	// A client that doesn't read its replies must not be safe from eviction.
	c.Slot.SetServing(false)
	defer c.Slot.SetServing(true)

	err := c.flush(writeTimeout)
	if err != nil {
		c.closeAfterReply = true // go-smtp ignores write errors and keeps reading
	}
	return err
}

// handleReplyLine processes one reply line from go-smtp. We substitute our own
// wording for go-smtp's standard replies (see reply.ReplacementFor), some of
// which echo the client's input or use a code that RFC 5321 doesn't allow.
func (c *Conn) handleReplyLine(line []byte) {
	code, text, final := parseReplyLine(line)

	switch {
	case c.dropLibraryReply:
		c.dropLibraryReply = !final
	case !c.greeted:
		c.sendGreeting(line)
	case code == 354:
		// go-smtp has accepted DATA, and endMessage will give it the final dot
		// and close the transaction. Hold back the go-ahead until the caller
		// starts reading the message, so that the caller can still reject the
		// command. If the client really sent BDAT, which we pass to go-smtp as
		// DATA, drop the reply, because BDAT has no 354 step.
		c.libraryAwaitsDot = true
		if c.verb == "DATA" {
			c.pending354 = []byte(reply.GoAhead.Reply().String() + "\r\n")
		}
	case code == 250 && (c.verb == "EHLO" || c.verb == "HELO"):
		c.helloLines = append(c.helloLines, text)
		if final {
			c.helloVerb, c.inTransaction = c.verb, false
			c.sendHello()
		}
	default:
		_, text, _ := mail.CutEnhanced(code, text)
		if replacement := reply.ReplacementFor(code, text); replacement != nil {
			c.sendPredefined(replacement)
			return
		}
		c.queueReply(code, final, line)
	}
}

// parseReplyLine splits a reply line into its code and text. final is false if
// more lines of the same reply follow.
func parseReplyLine(line []byte) (code int, text string, final bool) {
	if len(line) < 4 {
		return 0, "", true
	}
	code, _ = strconv.Atoi(string(line[:3]))
	return code, strings.TrimRight(string(line[4:]), "\r\n"), line[3] != '-'
}

// sendGreeting sends line, which is go-smtp's 220 greeting. It sends a
// rejection instead if Config.Greet refused the client, or if the client didn't
// wait for the greeting.
func (c *Conn) sendGreeting(line []byte) {
	c.greeted = true
	c.setCommand(verbConnect, "" /* text */)
	if r := c.cfg.Greet(c); r != nil {
		c.hangUp(r)
		return
	}
	if r := c.checkEarlyTalker(); r != nil {
		c.hangUp(r)
		return
	}
	c.outbuf = append(c.outbuf, line...)
}

// sendHello replies to EHLO or HELO with our name (RFC 5321 §4.1.1.1). For
// EHLO, it also lists the extensions available on this connection.
func (c *Conn) sendHello() {
	lines := []string{c.cfg.Domain}
	if c.verb == "EHLO" {
		// The first line of go-smtp's reply is a greeting, and the rest are extensions.
		lines = append(lines, c.ehloKeywords(c.helloLines[1:])...)
	}
	for i, l := range lines {
		sep := "-"
		if i == len(lines)-1 {
			sep = " "
		}
		c.outbuf = append(c.outbuf, "250"+sep+l+"\r\n"...)
	}
	c.helloLines = nil
}

// ehloKeywords returns the extensions to advertise, given those offered by go-smtp.
func (c *Conn) ehloKeywords(offered []string) (list []string) {
	if c.tls == nil && c.cfg.tls() != nil {
		list = append(list, "STARTTLS")
	}
	if c.tls != nil && len(c.cfg.Mechanisms) > 0 {
		list = append(list, "AUTH "+strings.Join(c.cfg.Mechanisms, " "))
	}
	if c.cfg.MayForward(c.remote) {
		// Postfix only sends XFORWARD if it has one of the listed attributes.
		// We include SOURCE because it's the only one set for mail submitted
		// with sendmail.
		list = append(list, "XFORWARD ADDR IDENT SOURCE")
	}
	for _, k := range offered {
		if n := c.cfg.MaxSize(); k == "SIZE" && n > 0 { // go-smtp doesn't know our size limit
			k = fmt.Sprintf("SIZE %d", n)
		}
		if k != "SMTPUTF8" || !c.cfg.DisableSMTPUTF8 {
			list = append(list, k)
		}
	}
	return list
}

// sendReply queues a reply of our own. A 4xx or 5xx reply may set
// c.closeAfterReply (see recordRejection).
func (c *Conn) sendReply(r *mail.Reply) { c.queueReply(r.Code, true, []byte(r.String()+"\r\n")) }

// sendPredefined is like sendReply, for one of package reply's predefined replies
// that takes no arguments.
func (c *Conn) sendPredefined(e *reply.Entry) { c.sendReply(e.Reply()) }

// hangUp queues a final reply and marks the connection to be closed before the
// next command is read.
func (c *Conn) hangUp(r *mail.Reply) {
	c.closeAfterReply = true
	c.sendReply(r)
}

// hangUpNow is like hangUp, but flushes the reply and shuts down the connection
// immediately. It always returns io.EOF.
func (c *Conn) hangUpNow(r *mail.Reply) error {
	c.hangUp(r)
	return c.closeGracefully()
}

// queueReply buffers a reply line. If it's the reply's final line, it also
// updates the session state.
func (c *Conn) queueReply(code int, final bool, line []byte) {
	c.outbuf = append(c.outbuf, line...)
	if !final {
		return
	}
	switch {
	case c.verb == "MAIL" && code == 250:
		c.inTransaction = true
		c.txDeadline = time.Now().Add(c.cfg.Timeouts.Message)
	case c.verb == "RSET":
		c.inTransaction = false
	case c.verb == verbMessage && code == 250:
		// The client has delivered a message. Restart the counts for
		// Config.MaxErrors and Config.MaxCommands, and make it less likely to
		// be evicted from a full server.
		c.errorCount, c.noProgressCount = 0, 0
		c.Slot.RecordProgress()
	}
	if code >= 400 {
		c.recordRejection(code, line)
	}
}

// recordRejection reports a 4xx or 5xx reply to Config.Rejected and counts it
// toward Config.MaxErrors. It hangs up if the code is 421, the client has
// caused too many errors, or more input follows a rejected DATA command.
func (c *Conn) recordRejection(code int, line []byte) {
	stage := strings.ToLower(cmp.Or(c.verb, "IDLE"))
	c.cfg.Rejected(c, stage, code, strings.TrimRight(string(line), "\r\n"))
	if code == 421 { // 421 requires closing the connection (RFC 5321 §3.8)
		c.closeAfterReply = true
	}
	// The calls to hangUp below lead back here, and this ends the recursion.
	if c.closeAfterReply {
		return
	}
	if c.verb == "DATA" && len(c.unread()) > 0 {
		// The client sent its message without waiting for the reply to DATA.
		// Hang up so that the content isn't interpreted as commands.
		c.hangUp(reply.MessageBeforeReply.Reply())
		return
	}
	if code != 452 { // too many recipients or too few resources, neither of which is misbehavior
		c.errorCount++
	}
	if maxErrors := c.cfg.MaxErrors; maxErrors >= 0 && c.errorCount > maxErrors {
		c.hangUp(reply.TooManyErrors.Reply())
	}
}

// flush writes the buffered replies to the client.
func (c *Conn) flush(timeout time.Duration) error {
	if len(c.outbuf) == 0 {
		return nil
	}

	// An evicted connection no longer counts toward the server's limit, so it
	// must not stay open for long.
	c.mu.Lock()
	if c.isRevoked() {
		timeout = closeTimeout
	}
	c.socket.SetWriteDeadline(time.Now().Add(timeout))
	c.mu.Unlock()

	_, err := c.stream.Write(c.outbuf)
	c.lastIO = time.Now()
	c.outbuf = c.outbuf[:0]
	if cap(c.outbuf) > maxRetainedOutput {
		c.outbuf = nil
	}

	// A script may send everything and disconnect. It won't retry, so carry on
	// with its input. An incomplete message still fails when we read it.
	if c.IsLenient && (errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)) {
		return nil
	}
	return err
}

// closeGracefully flushes the final replies, half-closes the connection and
// briefly discards further input. Closing a socket with unread input would
// trigger a TCP reset, which could keep the client from seeing the reply. It
// always returns io.EOF, which prompts go-smtp to call Close.
func (c *Conn) closeGracefully() error {
	if c.flush(closeTimeout) != nil {
		return io.EOF
	}
	if c.tls != nil {
		_ = c.tls.CloseWrite() // the client may have disconnected
	}
	if half, ok := c.socket.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		c.socket.SetReadDeadline(time.Now().Add(lingerTimeout))
		_, _ = io.CopyN(io.Discard, c.socket, maxLinger)
	}
	return io.EOF
}
