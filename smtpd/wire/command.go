package wire

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file reads SMTP commands and either handles them or passes them to
// go-smtp. Commands that are badly framed or exceed a limit are rejected here.
// STARTTLS, AUTH, BDAT and XFORWARD are implemented by this package.

// commandRules maps each standard command to the checks that dispatch applies
// to it (XFORWARD has its own):
//
//   - needsHello: the command is rejected before EHLO or HELO.
//   - noProgress: the command can be repeated forever without sending any mail,
//     so it counts toward Config.MaxCommands. The count is reset whenever a
//     message is accepted.
//   - needsTLS: the command is rejected on a plaintext connection if
//     Config.TLSRequired is set (RFC 3207 §4). BDAT doesn't need this check,
//     because it can't succeed without MAIL.
var commandRules = map[string]struct{ needsHello, noProgress, needsTLS bool }{
	"EHLO":     {noProgress: true},
	"HELO":     {noProgress: true},
	"STARTTLS": {noProgress: true},
	"AUTH":     {noProgress: true, needsHello: true},
	"MAIL":     {noProgress: true, needsHello: true, needsTLS: true},
	"RCPT":     {needsHello: true, needsTLS: true},
	"DATA":     {needsHello: true, needsTLS: true},
	"BDAT":     {needsHello: true},
	"RSET":     {noProgress: true},
	"NOOP":     {noProgress: true},
	"HELP":     {noProgress: true},
	"VRFY":     {noProgress: true, needsTLS: true},
	"EXPN":     {noProgress: true, needsTLS: true},
	"QUIT":     {},
}

// setCommand records the command that the next reply is for. text can end up in
// logs, so it must not contain credentials.
func (c *Conn) setCommand(verb, text string) { c.verb, c.commandLine = verb, text }

// passToLibrary sets the command line, given without CRLF, that go-smtp will read next.
func (c *Conn) passToLibrary(text string) { c.libraryInput = append([]byte(text), '\r', '\n') }

// nextCommand reads and handles commands until one needs to go to go-smtp, and
// leaves that one in c.libraryInput.
func (c *Conn) nextCommand() error {
	for len(c.libraryInput) == 0 {
		if c.closeAfterReply {
			return c.closeGracefully()
		}
		c.setCommand("", "") // don't blame a timeout or an invalid line on the previous command
		if c.repliesOverdue() {
			if err := c.flushEarly(); err != nil {
				return err
			}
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

// readCommand returns the next command line without its CRLF, rejecting and
// skipping any lines that are too long. It ends the session and returns io.EOF
// on invalid framing, a TLS handshake, too many errors, a transaction timeout,
// server shutdown (errDrained) or eviction from a full server (errRevoked). Other
// read errors, including a command timeout, are returned unchanged.
func (c *Conn) readCommand() (string, error) {
	// If a command such as RSET arrived in place of the next BDAT chunk,
	// Message has aborted the message and left the command for us.
	if text := c.pendingCommand; text != "" {
		c.pendingCommand = ""
		return text, nil
	}

	for {
		// Release the large buffer used for message content, unless its unread
		// input won't fit in the small one.
		c.freeLargeBuffer(false /* discardUnread */)
		// A server shutdown may interrupt the wait only outside a transaction.
		waitingFor := phaseIdle
		if c.inTransaction {
			waitingFor = phaseTransaction
		}
		deadline := c.deadlineIn(c.cfg.Timeouts.Command)
		line, err := c.readLineUsing(func() error {
			err := c.fill(deadline, waitingFor)
			if c.isUnexpectedHandshake(c.unread()) { // don't wait for an LF that may never come
				return errUnexpectedHandshake
			}
			return err
		})
		transactionExpired := c.inTransaction && !time.Now().Before(c.txDeadline)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) && transactionExpired:
			return "", c.hangUpNow(reply.TransactionTimeout.Reply())
		case err == errLineTooLong && c.IsLenient: // it may be an HTTP request line; see dispatch
			return "", c.hangUpNow(reply.CommandTooLong.Reply())
		case err == errLineTooLong:
			c.passwordPossible = true // the discarded line may have been an AUTH command
			c.sendPredefined(reply.CommandTooLong)
			if c.closeAfterReply { // too many errors
				return "", c.closeGracefully()
			}
			continue
		case err == errDrained || err == errRevoked || err == errUnexpectedHandshake:
			// These errors are also the replies to send.
			return "", c.hangUpNow(err.(*mail.Reply))
		case err != nil:
			return "", err
		}

		text, ok := c.trimLineEnd(line)
		if !ok {
			return "", c.hangUpNow(reply.CommandFraming.Reply())
		}
		return text, nil
	}
}

// deadlineIn returns the time that is wait from now, or the open transaction's
// deadline if that's earlier.
func (c *Conn) deadlineIn(wait time.Duration) time.Time {
	end := time.Now().Add(wait)
	if c.inTransaction {
		end = earlier(end, c.txDeadline)
	}
	return end
}

// trimLineEnd strips the CRLF and any trailing whitespace from a command line. It
// returns false if the line doesn't end in CRLF, or contains a bare CR or NUL
// (RFC 5321 §2.3.8). The caller must then close the connection, because the
// line may be an attempt to smuggle commands inside a message relayed by
// another server. A lenient connection may have any number of CRs before the LF.
func (c *Conn) trimLineEnd(line []byte) (string, bool) {
	text, ok := bytes.CutSuffix(line, []byte("\r\n"))
	if c.IsLenient {
		text, ok = bytes.TrimRight(line, "\r\n"), true
	}
	if !ok || bytes.ContainsAny(text, "\r\x00") {
		return "", false
	}
	return string(bytes.TrimRight(text, " \t")), true
}

// dispatch either replies to a command or passes it to go-smtp. It returns an
// error only if the connection has ended.
func (c *Conn) dispatch(text string) error {
	verb, arg := splitVerb(text)
	rules, known := commandRules[verb]

	// A client may follow AUTH with its password even if the command was
	// rejected or mistyped. The password would look like an unknown command, so
	// we stop logging the text of those for the rest of the session. Neither
	// they nor AUTH go to go-smtp, so text isn't needed for anything else.
	c.passwordPossible = c.passwordPossible || strings.Contains(strings.ToUpper(text), "AUTH")
	if c.passwordPossible && (!known || verb == "AUTH") {
		text = ""
	}

	if !known {
		c.setCommand(verbOther, text)
		switch {
		case verb == proxyVerb: // a load balancer missing from Config.ProxyFrom
			// If we continued, all of its clients would get the permissions of
			// its address.
			c.hangUp(reply.ProxyUnlisted.Reply())
		case c.IsLenient && strings.Contains(arg, " HTTP/"):
			// A web page or a webhook could make a trusted host send us commands in
			// a request's body. Other connections are closed for not waiting.
			c.hangUp(reply.Unsynchronized.Reply())
		case verb == "XFORWARD" && c.cfg.MayForward(c.remote):
			if !c.IsForwarded {
				c.forwardCount = 0
			}
			c.forwardCount++
			if c.forwardCount > normalForwardCount && c.countNoProgressCommand() {
				return nil
			}
			c.recordForwarded(arg)
			c.sendPredefined(reply.Forwarded)
		default:
			c.sendPredefined(reply.CommandUnknown)
		}
		return nil
	}

	if verb == "MAIL" && c.helloVerb == "" && c.IsLenient {
		c.supplyHello(text)
		return nil
	}

	c.setCommand(verb, text)
	if rules.noProgress && c.countNoProgressCommand() {
		return nil
	}
	// startBDAT does this check itself, because it also has to skip the chunk.
	if rules.needsHello && c.helloVerb == "" && verb != "BDAT" {
		c.sendPredefined(reply.EHLORequired)
		return nil
	}
	if rules.needsTLS && c.cfg.TLSRequired && c.tls == nil {
		c.sendPredefined(reply.TLSRequired)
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
		return c.startBDAT(arg)
	case "MAIL", "RCPT":
		c.commandLine = c.normalizeCommand(verb, text)
	}
	c.passToLibrary(c.commandLine)
	return nil
}

// supplyHello gives go-smtp the HELO that the client has omitted, and leaves the
// client's command to be handled next.
func (c *Conn) supplyHello(command string) {
	c.helloVerb, c.pendingCommand = "HELO", command
	c.dropLibraryReply = true
	c.passToLibrary("HELO unknown")
}

// normalForwardCount is how many XFORWARD commands Postfix sends for each
// transaction. Only further ones count toward Config.MaxCommands.
const normalForwardCount = 2

// maxForwardedIDLen is how many bytes of an upstream server's queue ID we keep.
const maxForwardedIDLen = 64

// recordForwarded stores the attributes of an XFORWARD command, with which an
// upstream mail server tells us the original client's address (ADDR) and its
// own queue ID (IDENT). See Postfix's XFORWARD_README. The attributes are only
// used for message searches, so invalid and unknown ones are ignored.
// IsForwarded is set regardless, so that MAIL tolerates an invalid sender that
// the upstream server has already accepted. The package's caller clears it and
// OriginalClient after each transaction.
func (c *Conn) recordForwarded(arg string) {
	c.IsForwarded = true
	for attribute := range strings.FieldsSeq(arg) {
		name, value, _ := strings.Cut(attribute, "=")
		addr, err := netip.ParseAddr(strings.TrimPrefix(strings.ToLower(value), "ipv6:"))
		switch {
		case strings.EqualFold(name, "ADDR") && err == nil:
			c.OriginalClient.Address = addr.WithZone("").String()
			if addr.Is6() {
				c.OriginalClient.Address = "IPv6:" + c.OriginalClient.Address
			}
		case strings.EqualFold(name, "IDENT") && value != "[UNAVAILABLE]":
			c.OriginalClient.ID = mail.CleanText(value, maxForwardedIDLen)
		}
	}
}

// splitVerb returns a command's verb in uppercase, and its arguments. A
// non-ASCII verb is left as is, since uppercasing "rſet" would make us see a
// command that go-smtp doesn't.
func splitVerb(text string) (verb, arg string) {
	verb, arg, _ = strings.Cut(text, " ")
	if strings.ContainsFunc(verb, func(r rune) bool { return r > unicode.MaxASCII }) {
		return verb, arg
	}
	return strings.ToUpper(verb), arg
}

// countNoProgressCommand counts a command toward Config.MaxCommands, and
// replies 421 if the limit is exceeded. A negative limit means none. It reports
// whether the connection is closing.
func (c *Conn) countNoProgressCommand() bool {
	c.noProgressCount++
	if maxCommands := c.cfg.MaxCommands; maxCommands >= 0 && c.noProgressCount > maxCommands {
		c.sendPredefined(reply.TooManyCommands)
	}
	return c.closeAfterReply
}

// startBDAT handles a message's first BDAT command (RFC 3030). We pass go-smtp
// a DATA command instead and let Message read the chunks, because go-smtp's own
// BDAT support mistakes a disconnect for the end of the last chunk. c.verb
// remains "BDAT", which tells Begin to expect chunks. If go-smtp rejects the
// command, prepareInput skips the chunk.
func (c *Conn) startBDAT(arg string) error {
	size, last, ok := parseBDAT(arg)
	if !ok { // without a size, we can't tell where the next command starts
		c.hangUp(reply.ChunkSyntax.Reply())
		return nil
	}
	c.chunkRemaining, c.lastChunk = size, last
	if c.helloVerb == "" {
		c.sendPredefined(reply.EHLORequired)
		return c.skipChunk()
	}
	c.passToLibrary("DATA")
	return nil
}

// parseBDAT parses the arguments of "BDAT size [LAST]".
func parseBDAT(arg string) (size int64, last, ok bool) {
	words := strings.Fields(arg)
	last = len(words) == 2 && strings.EqualFold(words[1], "LAST")
	if len(words) != 1 && !last {
		return 0, false, false
	}
	n, err := strconv.ParseUint(words[0], 10, 62 /* bitSize, to fit in an int64 */)
	return int64(n), last, err == nil
}

// skipChunk discards whatever remains of the current BDAT chunk. The client
// sends the whole chunk even if we reject the command (RFC 3030 §2). As with
// any message content, the client is disconnected if it sends too slowly.
func (c *Conn) skipChunk() error {
	transferPace := c.newPace()
	for c.chunkRemaining > 0 {
		if len(c.unread()) == 0 {
			switch err := c.fillMessage(&transferPace, phaseTransaction); {
			case err == errRevoked:
				return c.hangUpNow(reply.Evicted.Reply())
			case err != nil:
				return c.hangUpNow(reply.MessageTimeout.Reply())
			}
		}
		n := min(int64(len(c.unread())), c.chunkRemaining)
		c.readPos += int(n)
		c.chunkRemaining -= n
	}
	return nil
}
