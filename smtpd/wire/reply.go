package wire

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Every reply to a client passes through this file, whether it comes from go-smtp or from this
// package. go-smtp does not expose the state of the dialogue, so the Conn learns it from the
// replies: 250 after MAIL, for example, means that a transaction is open. Rejections are
// counted here, too, so that a client with too many errors is disconnected.

// replies buffers replies to the client. They are sent together before the next network
// read (RFC 2920 §3.2).
type replies struct {
	out        []byte
	partial    []byte   // incomplete reply line of go-smtp
	helloLines []string // lines of the reply to EHLO that go-smtp has written so far
	goAhead    []byte   // the reply 354, which is sent only when the message is read
	dropReply  bool     // drop the next reply of go-smtp
	closing    bool     // the last reply was written; no more commands are read
}

// Write receives the replies of go-smtp.
func (c *Conn) Write(p []byte) (int, error) {
	if err := c.prepare(); err != nil {
		return 0, err
	}
	c.partial = append(c.partial, p...)
	complete := bytes.LastIndexByte(c.partial, '\n') + 1
	for line := range bytes.Lines(c.partial[:complete]) {
		c.handleReplyLine(line)
	}
	c.partial = bytes.Clone(c.partial[complete:]) // a copy, so that an idle connection keeps no long line
	if len(c.out) > outMax {
		if err := c.flush(writeTime); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// handleReplyLine handles one line of a reply of go-smtp. Some replies are replaced by
// our own, because they repeat text of the client or have a code that RFC 5321 does not allow.
func (c *Conn) handleReplyLine(line []byte) {
	code, text, final := parseReplyLine(line)

	switch {
	case c.dropReply:
		c.dropReply = !final
	case !c.greeted:
		c.sendGreeting(line)
	case code == 354:
		// After DATA, the reply is deferred until the owner reads the message. After BDAT, for which
		// go-smtp has got DATA, it is dropped, because the client does not wait for it.
		c.inMessage = true
		if c.verb == "DATA" {
			c.goAhead = []byte(reply.GoAhead.Reply().String() + "\r\n")
		}
	case code == 250 && (c.verb == "EHLO" || c.verb == "HELO"):
		c.helloLines = append(c.helloLines, text)
		if final {
			c.helloVerb, c.inTransaction = c.verb, false
			c.sendHello()
		}
	default:
		_, text, _ := mail.CutEnhanced(code, text)
		if own := reply.FindLibrary(code, text); own != nil {
			c.answer(own)
			return
		}
		c.queueReply(code, final, line)
	}
}

// parseReplyLine returns the code and the text of a reply line, and whether it is the last line of the reply.
func parseReplyLine(line []byte) (code int, text string, final bool) {
	if len(line) < 4 {
		return 0, "", true
	}
	code, _ = strconv.Atoi(string(line[:3]))
	return code, strings.TrimRight(string(line[4:]), "\r\n"), line[3] != '-'
}

// sendGreeting sends the greeting 220 of go-smtp, or a negative reply if the client is
// rejected.
func (c *Conn) sendGreeting(line []byte) {
	c.greeted = true
	c.setCommand(verbConnect, "")
	if c.refusal != nil { // Config.Identify has rejected the client, and has already counted that
		c.closing = true
		c.out = append(c.out, c.refusal.String()+"\r\n"...)
		return
	}
	if r := c.cfg.Greet(c); r != nil {
		c.hangUp(r)
		return
	}
	if r := c.refuseEarlyTalker(); r != nil {
		c.hangUp(r)
		return
	}
	c.out = append(c.out, line...)
}

// sendHello replies to EHLO or HELO. The reply begins with our name (RFC 5321 §4.1.1.1),
// and lists the extensions that are available on this connection.
func (c *Conn) sendHello() {
	lines := []string{c.cfg.Domain}
	if c.verb == "EHLO" {
		lines = append(lines, c.ehloKeywords(c.helloLines[1:])...)
	}
	for i, l := range lines {
		sep := "-"
		if i == len(lines)-1 {
			sep = " "
		}
		c.out = append(c.out, "250"+sep+l+"\r\n"...)
	}
	c.helloLines = nil
}

// ehloKeywords returns the extensions for the reply to EHLO. offered are those of
// go-smtp.
func (c *Conn) ehloKeywords(offered []string) (list []string) {
	if c.tls == nil && c.cfg.tls() != nil {
		list = append(list, "STARTTLS")
	}
	if c.tls != nil && len(c.cfg.Mechanisms) > 0 {
		list = append(list, "AUTH "+strings.Join(c.cfg.Mechanisms, " "))
	}
	if c.cfg.MayForward(c.remote) {
		// Postfix skips the command if it has none of these attributes. Mail from its program sendmail has only SOURCE.
		list = append(list, "XFORWARD ADDR IDENT SOURCE")
	}
	for _, k := range offered {
		if n := c.cfg.SizeMax(); k == "SIZE" && n > 0 { // go-smtp knows no limit
			k = fmt.Sprintf("SIZE %d", n)
		}
		if k != "SMTPUTF8" || !c.cfg.ASCII {
			list = append(list, k)
		}
	}
	return list
}

// sendReply replies to a command that go-smtp does not get.
func (c *Conn) sendReply(r *mail.Reply) { c.queueReply(r.Code, true, []byte(r.String()+"\r\n")) }

// answer sends a reply from the catalogue that has no arguments. A negative reply may set c.closing; see countRejection.
func (c *Conn) answer(e *reply.Entry) { c.sendReply(e.Reply()) }

// hangUp sends a last reply. The connection is closed after it.
func (c *Conn) hangUp(r *mail.Reply) {
	c.closing = true
	c.sendReply(r)
}

// endDialogue sends a last reply and closes the connection now. It returns io.EOF.
func (c *Conn) endDialogue(r *mail.Reply) error {
	c.hangUp(r)
	return c.closeGracefully()
}

// queueReply adds a reply line to the buffer, and updates the state of the session.
func (c *Conn) queueReply(code int, final bool, line []byte) {
	c.out = append(c.out, line...)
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
		c.errors, c.commands = 0, 0
		c.Place.RecordProgress()
	}
	if code >= 400 {
		c.countRejection(code, line)
	}
}

// countRejection reports a negative reply to the owner of the listener. It closes the connection if
// the code is 421, if there were too many errors, or if input follows a rejected DATA.
func (c *Conn) countRejection(code int, line []byte) {
	stage := strings.ToLower(cmp.Or(c.verb, "IDLE"))
	c.cfg.Refused(c, stage, code, strings.TrimRight(string(line), "\r\n"))
	if code == 421 { // the server must close the connection (RFC 5321 §3.8)
		c.closing = true
	}
	if c.closing {
		return
	}
	if c.verb == "DATA" && len(c.unread()) > 0 {
		// The client has sent the message without waiting for the reply to DATA. Its text must
		// not be run as commands.
		c.hangUp(reply.MessageBeforeReply.Reply())
		return
	}
	if code != 452 { // too many recipients: the client sends the others in another transaction
		c.errors++
	}
	if most := c.cfg.ErrorsMax; most >= 0 && c.errors > most {
		c.hangUp(reply.TooManyErrors.Reply())
	}
}

// flush sends the buffered replies.
func (c *Conn) flush(within time.Duration) error {
	if len(c.out) == 0 {
		return nil
	}
	c.raw.SetWriteDeadline(time.Now().Add(within))
	_, err := c.nc.Write(c.out)
	c.out = c.out[:0]
	if cap(c.out) > outKept {
		c.out = nil
	}
	return err
}

// closeGracefully ends the dialogue after the last reply. It reads and drops further
// input for a moment: if a connection is closed with unread input, TCP resets it, and the
// client may not get the reply.
func (c *Conn) closeGracefully() error {
	if c.flush(closeTime) != nil {
		return io.EOF
	}
	if c.tls != nil {
		_ = c.tls.CloseWrite() // the client may have disconnected
	}
	if half, ok := c.raw.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		c.raw.SetReadDeadline(time.Now().Add(lingerTime))
		_, _ = io.CopyN(io.Discard, c.raw, lingerMax)
	}
	return io.EOF
}
