package wire

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file reads the client's commands, and decides for each one whether this package
// replies or go-smtp does. Nothing reaches go-smtp that is badly framed or exceeds a limit,
// and STARTTLS, AUTH and BDAT are handled here.

// verbs has the known commands:
//
//   - afterHello: the command is rejected before EHLO or HELO.
//   - noProgress: the command does not advance a message, so its number is limited.
//   - aboutMail: the command is rejected without TLS if TLS is required (RFC 3207 §4).
//     BDAT is not marked, because it fails anyway after MAIL was rejected.
var verbs = map[string]struct{ afterHello, noProgress, aboutMail bool }{
	"EHLO":     {noProgress: true},
	"HELO":     {noProgress: true},
	"STARTTLS": {noProgress: true},
	"AUTH":     {noProgress: true, afterHello: true},
	"MAIL":     {noProgress: true, afterHello: true, aboutMail: true},
	"RCPT":     {afterHello: true, aboutMail: true},
	"DATA":     {afterHello: true, aboutMail: true},
	"BDAT":     {afterHello: true},
	"RSET":     {noProgress: true},
	"NOOP":     {noProgress: true},
	"HELP":     {noProgress: true},
	"VRFY":     {noProgress: true, aboutMail: true},
	"EXPN":     {noProgress: true, aboutMail: true},
	"QUIT":     {},
}

// setCommand records the command to which the next reply belongs. text may be logged.
func (c *Conn) setCommand(verb, text string) { c.verb, c.text = verb, text }

// passToLibrary makes go-smtp read a command line next.
func (c *Conn) passToLibrary(text string) { c.libraryInput = append([]byte(text), '\r', '\n') }

// nextCommand waits for the next command that go-smtp must handle. It replies to the
// other commands itself.
func (c *Conn) nextCommand() error {
	for len(c.libraryInput) == 0 {
		if c.closing {
			return c.closeGracefully()
		}
		text, err := c.readCommand()
		if err != nil {
			return err
		}
		if err := c.dispatch(text); err != nil {
			return err
		}
	}
	return nil
}

// readCommand returns the next command line without its CRLF. If the framing is invalid
// or a timeout has expired, it closes the connection.
func (c *Conn) readCommand() (string, error) {
	if text := c.pendingCommand; text != "" {
		c.pendingCommand = ""
		return text, nil
	}

	for {
		c.freeLargeBuffer(false)
		waitingFor := idle
		if c.inTransaction {
			waitingFor = transaction
		}
		line, err := c.readLine(c.deadlineIn(c.cfg.Timeouts.Command), waitingFor)
		transactionExpired := c.inTransaction && !time.Now().Before(c.txDeadline)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) && transactionExpired:
			return "", c.endDialogue(reply.TransactionTimeout.Reply())
		case err == errLong:
			c.maybeSecret = true // the line may have been an AUTH command
			c.answer(reply.CommandTooLong)
			if c.closing { // this reply was one error too many
				return "", c.closeGracefully()
			}
			continue
		case err == errDrained || err == errRevoked:
			return "", c.endDialogue(err.(*mail.Reply))
		case err != nil:
			return "", err
		}

		text, ok := trimCRLF(line)
		if !ok {
			return "", c.endDialogue(reply.CommandFraming.Reply())
		}
		return text, nil
	}
}

// deadlineIn returns the end of a wait for the client, which is no later than the end of an open transaction.
func (c *Conn) deadlineIn(wait time.Duration) time.Time {
	end := time.Now().Add(wait)
	if c.inTransaction {
		end = earlier(end, c.txDeadline)
	}
	return end
}

// trimCRLF returns a line without its CRLF. It returns false if the line does not end in
// CRLF, or contains another CR or a NUL (RFC 5321 §2.3.8). The connection must be closed
// then: the line may come from a message that another server has forwarded, and which
// tries to smuggle commands.
func trimCRLF(line []byte) (string, bool) {
	text, ok := bytes.CutSuffix(line, []byte("\r\n"))
	if !ok || bytes.ContainsAny(text, "\r\x00") {
		return "", false
	}
	return string(bytes.TrimRight(text, " \t")), true
}

// dispatch handles a command. It either replies, or passes the command to go-smtp, which must then reply.
// It returns an error only if the connection has ended.
func (c *Conn) dispatch(text string) error {
	verb, arg := splitVerb(text)
	rules, known := verbs[verb]

	// A client that has sent AUTH may send its password next, even if AUTH was rejected or mistyped.
	// The password would look like an unknown command. So maybeSecret stays set from here on.
	c.maybeSecret = c.maybeSecret || strings.Contains(strings.ToUpper(text), "AUTH")
	if c.maybeSecret && (!known || verb == "AUTH") {
		text = "" // do not log the line, because it may contain a password
	}

	if !known {
		c.setCommand(verbOther, text)
		switch {
		case verb == proxyVerb: // the session would give a stranger the rights of the proxy's address
			c.hangUp(reply.ProxyUnlisted.Reply())
		case verb == "XFORWARD" && c.cfg.MayForward(c.remote):
			c.readForwarded(arg)
			c.answer(reply.Forwarded)
		default:
			c.answer(reply.CommandUnknown)
		}
		return nil
	}

	c.setCommand(verb, text)
	if rules.noProgress && c.countCommand() {
		return nil
	}
	// BDAT is rejected by startChunk instead, because its chunk must be skipped.
	if rules.afterHello && c.helloVerb == "" && verb != "BDAT" {
		c.answer(reply.EHLORequired)
		return nil
	}
	if rules.aboutMail && c.cfg.TLSRequired && c.tls == nil {
		c.answer(reply.TLSRequired)
		return nil
	}

	switch verb {
	case "EHLO", "HELO":
		if !c.checkSynchronized() {
			return nil
		}
	case "STARTTLS":
		return c.startTLS(arg)
	case "AUTH":
		return c.authenticate(arg)
	case "BDAT":
		return c.startChunk(arg)
	case "MAIL", "RCPT":
		c.text = c.standardize(verb, text)
	}
	c.passToLibrary(c.text)
	return nil
}

// forwardedIDMax is the number of bytes that are kept of the queue ID of another server.
const forwardedIDMax = 64

// readForwarded stores the attributes of an XFORWARD command (XFORWARD_README of Postfix). It ignores those that are
// invalid or unknown, because they are only for searches.
func (c *Conn) readForwarded(arg string) {
	c.IsForwarded = true
	for attribute := range strings.FieldsSeq(arg) {
		name, value, _ := strings.Cut(attribute, "=")
		addr, notIP := netip.ParseAddr(strings.TrimPrefix(strings.ToLower(value), "ipv6:"))
		switch {
		case strings.EqualFold(name, "ADDR") && notIP == nil:
			c.Forwarded.Address = addr.WithZone("").String()
			if addr.Is6() {
				c.Forwarded.Address = "IPv6:" + c.Forwarded.Address
			}
		case strings.EqualFold(name, "IDENT") && value != "[UNAVAILABLE]":
			c.Forwarded.ID = mail.CleanText(value, forwardedIDMax)
		}
	}
}

func splitVerb(text string) (verb, arg string) {
	verb, arg, _ = strings.Cut(text, " ")
	return strings.ToUpper(verb), arg
}

// countCommand counts a command that does not advance a message. It returns true if there
// were too many, and the connection is being closed.
func (c *Conn) countCommand() bool {
	c.commands++
	if most := c.cfg.CommandsMax; most >= 0 && c.commands > most {
		c.answer(reply.TooManyCommands) // its code is 421, so countRejection sets c.closing
	}
	return c.closing
}

// startChunk handles the first BDAT command of a message (RFC 3030). go-smtp gets DATA
// instead, because it would take a lost connection for the end of the last chunk.
func (c *Conn) startChunk(arg string) error {
	size, last, ok := parseBDAT(arg)
	if !ok { // the size is unknown, so the next command cannot be found
		c.hangUp(reply.ChunkSyntax.Reply())
		return nil
	}
	c.chunk, c.last = size, last
	if c.helloVerb == "" {
		c.answer(reply.EHLORequired)
		return c.skipChunk()
	}
	c.passToLibrary("DATA")
	return nil
}

// parseBDAT returns the arguments of a BDAT command.
func parseBDAT(arg string) (size int64, last, ok bool) {
	words := strings.Fields(arg)
	last = len(words) == 2 && strings.EqualFold(words[1], "LAST")
	if len(words) != 1 && !last {
		return 0, false, false
	}
	n, err := strconv.ParseUint(words[0], 10, 62)
	return int64(n), last, err == nil
}

// skipChunk reads and drops the chunk of a rejected BDAT command. The client sends it in
// any case (RFC 3030 §2).
func (c *Conn) skipChunk() error {
	p := c.newPace()
	for c.chunk > 0 {
		if len(c.unread()) == 0 {
			switch err := c.fillMessage(&p, transaction); {
			case err == errRevoked:
				return c.endDialogue(reply.Replaced.Reply())
			case err != nil:
				return c.endDialogue(reply.MessageTimeout.Reply())
			}
		}
		n := min(int64(len(c.unread())), c.chunk)
		c.r += int(n)
		c.chunk -= n
	}
	return nil
}
