package remote

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
)

// maxReplySize limits the bytes we'll read between commands. It's large
// because, after the final dot, an LMTP server sends a reply for each
// recipient. There may be 200 of them, and each may have several lines of up to
// 512 bytes (RFC 5321 §4.5.3.1.5).
const maxReplySize = 256 << 10

var (
	errReplySize   = errors.New("server reply is too long")
	errEarlyReply  = errors.New("the server replied before the end of the message")
	errUnsolicited = errors.New("the server sent an unsolicited reply")
)

// conn sends SMTP or LMTP commands and reads the replies. Matching a reply to
// the wrong command could lose or bounce mail, so conn doesn't assume that the
// server follows the protocol:
//
//   - It detects unsolicited replies, which would otherwise be mistaken for the
//     reply to the next command.
//   - It tolerates the malformed replies that real servers send (see
//     readLines).
//   - It limits the size of replies.
//   - It applies a timeout to each write rather than to the whole message, so
//     that a slow but steady server isn't cut off.
type conn struct {
	net.Conn
	buffer      [4096]byte  // scratch space for reads
	replySize   int         // bytes read since the last command
	received    []byte      // input not yet consumed as a reply
	interrupted atomic.Bool // watchForInput saw the server send data or hang up
	watchErr    error       // read error seen by watchForInput; only valid after stop has returned

	secrets mail.Secrets // login credentials to redact from the server's replies
}

// command is a command line and the reply that we expect for it.
type command struct {
	line     string
	wantCode string // prefix of a successful reply code, such as "25"; empty accepts any reply
	timeout  time.Duration
	result   error // for a pipelined command, the server's rejection or nil; set by sendGroup
}

// exchange sends cmd and reads its reply. Errors are as for readReply.
func (c *conn) exchange(cmd *command) (mail.Reply, error) {
	if err := c.send(cmd); err != nil {
		return mail.Reply{}, err
	}
	return c.readReply(cmd)
}

// send sends cmd without waiting for a reply.
func (c *conn) send(cmd *command) error {
	text, err := c.prepare(cmd)
	if err == nil {
		_, err = io.WriteString(c.Conn, text)
	}
	return err
}

// prepare serializes commands and starts the first one's timeout, leaving the
// caller to write the text. It returns errUnsolicited if there's unread input
// from the server.
func (c *conn) prepare(commands ...*command) (string, error) {
	var text strings.Builder
	for _, cmd := range commands {
		if strings.ContainsAny(cmd.line, "\r\n") {
			return "", errors.New("a command contains a line break")
		}
		text.WriteString(cmd.line + "\r\n")
	}
	c.replySize = 0
	_ = c.SetDeadline(time.Now().Add(commands[0].timeout)) // only fails on a closed connection, which the write will report
	return text.String(), c.checkUnsolicited()
}

// checkUnsolicited returns an error if the server has sent anything beyond its
// reply to the last command.
func (c *conn) checkUnsolicited() error {
	if len(c.received) > 0 {
		return fmt.Errorf("%w: %s", errUnsolicited, c.quoteReceived())
	}
	return nil
}

// quoteReceived returns the unread input, redacted and sanitized for use in an
// error message.
func (c *conn) quoteReceived() string {
	return mail.CleanText(c.secrets.Redact(string(c.received)), maxReplyLine)
}

// Write sends part of a message body, and must be called while watchForInput is
// running. It returns errEarlyReply if the server has already replied or hung
// up.
func (c *conn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return 0, err
	}
	if c.interrupted.Load() { // check last, or our new deadline could undo an interruption
		return 0, errEarlyReply
	}
	return c.Conn.Write(b)
}

// readReply reads the reply to cmd. If the code doesn't match cmd.wantCode, it
// returns both the reply and a replyError. After any other error, the reply's
// code is 0.
func (c *conn) readReply(cmd *command) (mail.Reply, error) {
	code, lines, err := c.readLines(cmd)
	return parseReply(code, lines...), err
}

// readLines is like readReply, but returns the text of each line separately.
// The code is taken from the last line, because Postfix's postscreen starts
// with "220-" and may then reject the connection with 521.
func (c *conn) readLines(cmd *command) (code int, lines []string, err error) {
	_ = c.SetDeadline(time.Now().Add(cmd.timeout)) // only fails on a closed connection, which the read will report
	defer c.SetDeadline(time.Time{})

	if lines, err = c.receiveReply(); err != nil {
		return 0, nil, err
	}

	last := lines[len(lines)-1]
	// Reject a code such as 000, since a code of 0 means that there's no reply.
	if !hasCode(last) || last[0] == '0' {
		return 0, nil, fmt.Errorf("invalid reply: %s", mail.CleanText(last, maxReplyLine))
	}
	code, _ = strconv.Atoi(last[:3])

	for i, line := range lines {
		if hasCode(line) {
			line = line[min(4, len(line)):]
		}
		lines[i] = line[:min(len(line), maxReplyLine)]
	}

	if !strings.HasPrefix(last, cmd.wantCode) {
		err = replyError{reply: parseReply(code, lines...)}
	}
	return code, lines, err
}

// receiveReply reads a complete reply and returns its lines. If the connection
// fails first, the error quotes any partial reply, since it may explain why.
func (c *conn) receiveReply() (lines []string, err error) {
	for next := 0; ; {
		for {
			length := bytes.IndexByte(c.received[next:], '\n') + 1
			if length == 0 {
				break
			}
			line := strings.TrimRight(string(c.received[next:next+length]), "\r\n")
			lines = append(lines, c.secrets.Redact(line))
			next += length
			if endsReply(line, len(lines) == 1) {
				c.received = c.received[next:]
				return lines, nil
			}
		}

		if c.replySize > maxReplySize {
			return nil, errReplySize
		}
		n, err := c.Conn.Read(c.buffer[:])
		c.replySize += n
		c.received = append(c.received, c.buffer[:n]...)
		if n == 0 && err != nil {
			if len(c.received) > 0 {
				err = fmt.Errorf("%w after the incomplete reply: %s", err, c.quoteReceived())
			}
			return nil, err
		}
	}
}

// hasCode reports whether line starts with a three-digit reply code.
func hasCode(line string) bool {
	for i := range 3 {
		if i >= len(line) || line[i] < '0' || line[i] > '9' {
			return false
		}
	}
	return len(line) == 3 || line[3] == ' ' || line[3] == '-' || line[3] == '\t'
}

// endsReply reports whether line is the last in a reply. Some servers omit the
// code on continuation lines, so a line without one ends the reply only if it's
// the first.
func endsReply(line string, first bool) bool {
	if !hasCode(line) {
		return first
	}
	return len(line) == 3 || line[3] != '-'
}

// maxReplyLine is the length in bytes at which we truncate reply lines. Servers
// shouldn't send more than 512 (RFC 5321 §4.5.3.1.5).
const maxReplyLine = 1000

// watchForInput reads from the connection in the background at times when the
// server should be silent: while we're sending a message, and while the session
// is idle. If the server sends data or hangs up, any write in progress is
// interrupted. c must have no read deadline, which is how readLines leaves it.
//
// The caller must call stop before reading from c or using c.received again.
// stop keeps watching for up to grace, and then reports whether the server has
// sent data or hung up.
func (c *conn) watchForInput() (stop func(grace time.Duration) bool) {
	c.interrupted.Store(len(c.received) > 0)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if c.interrupted.Load() {
			return
		}
		n, err := c.Conn.Read(c.buffer[:])
		var timeout net.Error
		if n == 0 && errors.As(err, &timeout) && timeout.Timeout() {
			return // only stop sets a read deadline
		}
		c.received = append(c.received, c.buffer[:n]...)
		c.watchErr = err
		c.interrupted.Store(true)
		_ = c.SetWriteDeadline(time.Unix(1, 0)) // a deadline in the past interrupts any write in progress
	}()

	return func(grace time.Duration) bool {
		_ = c.SetReadDeadline(time.Now().Add(grace))
		<-done
		_ = c.SetReadDeadline(time.Time{})
		return c.interrupted.Load()
	}
}

// readEarlyReply reads a reply that arrived before the end of the message, and
// reports whether it's a rejection. It returns false if the server sent
// something else or just hung up.
func (c *conn) readEarlyReply() (mail.Reply, bool) {
	r, _ := c.readReply(&command{timeout: earlyReplyTimeout})
	return r, isRejection(r)
}
