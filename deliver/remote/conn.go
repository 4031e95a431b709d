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

// replySizeMax limits the bytes between two commands. An LMTP server may send a hundred replies
// with several lines of 512 bytes (RFC 5321 §4.5.3.1.5) after the final dot.
const replySizeMax = 256 << 10

var (
	errReplySize  = errors.New("server reply is too long")
	errEarlyReply = errors.New("the server replied before the end of the message")
	errUnasked    = errors.New("the server sent an unsolicited reply")
)

// conn sends commands to a server and reads its replies. It expects servers that break the protocol, because a
// reply that is taken for the wrong command could lose or return mail.
//
//   - It detects replies that no command has asked for. Otherwise they would be taken for
//     the reply to the next command.
//   - It accepts replies in forms that real servers send, see readLines.
//   - It limits the length of replies, and the time of each write while a message is sent.
//     One limit for the whole message would interrupt a slow but steady server.
type conn struct {
	net.Conn
	buffer    [4096]byte  // for one read
	replySize int         // bytes received since the last command
	received  []byte      // from the server, after the last complete reply
	heard     atomic.Bool // while listen runs, the server has sent something or hung up
	lost      error       // why the connection was lost while listen ran

	secrets mail.Secrets // of the login; they are removed from all text of the server
}

// command is a line for the server, with the reply that we expect.
type command struct {
	line     string
	positive string // the digits with which the code of a positive reply begins; empty if any reply is positive
	timeout  time.Duration
	result   error // set by sendGroup: nil, or the refusal
}

// exchange sends a command and reads its reply, see readReply.
func (c *conn) exchange(cmd *command) (mail.Reply, error) {
	if err := c.send(cmd); err != nil {
		return mail.Reply{}, err
	}
	return c.readReply(cmd)
}

// send sends a command without waiting for its reply.
func (c *conn) send(cmd *command) error {
	text, err := c.prepare(cmd)
	if err == nil {
		_, err = io.WriteString(c.Conn, text)
	}
	return err
}

// prepare returns the text of commands, and starts the timeout of the first one. It returns errUnasked if the
// server has sent a reply that nothing has asked for.
func (c *conn) prepare(commands ...*command) (string, error) {
	var text strings.Builder
	for _, cmd := range commands {
		if strings.ContainsAny(cmd.line, "\r\n") {
			return "", errors.New("a command contains a line break")
		}
		text.WriteString(cmd.line + "\r\n")
	}
	c.replySize = 0
	_ = c.SetDeadline(time.Now().Add(commands[0].timeout)) // if the connection is closed, the write fails too
	return text.String(), c.checkUnasked()
}

// checkUnasked returns an error if the server has sent more than the reply to the last command.
func (c *conn) checkUnasked() error {
	if len(c.received) > 0 {
		return fmt.Errorf("%w: %s", errUnasked, c.quoteReceived())
	}
	return nil
}

// quoteReceived returns the unread text of the server, in a form that suits an error.
func (c *conn) quoteReceived() string {
	return mail.CleanText(c.secrets.Hide(string(c.received)), replyLineMax)
}

// Write sends a part of a message while listen runs. It returns errEarlyReply if the server has replied meanwhile.
func (c *conn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return 0, err
	}
	if c.heard.Load() { // checked after the deadline is set, because listen sets it to the past
		return 0, errEarlyReply
	}
	return c.Conn.Write(b)
}

// readReply returns the reply to a command. Unless the reply is the positive one, the error is a replyError.
func (c *conn) readReply(cmd *command) (mail.Reply, error) {
	code, lines, err := c.readLines(cmd)
	return parseReply(code, lines...), err
}

// readLines is like readReply, but returns the text of each line. Only the code of the last line counts, because
// Postscreen begins with "220-" and then refuses the connection with 521.
func (c *conn) readLines(cmd *command) (code int, lines []string, err error) {
	_ = c.SetDeadline(time.Now().Add(cmd.timeout)) // if the connection is closed, the read fails too
	defer c.SetDeadline(time.Time{})

	if lines, err = c.receiveReply(); err != nil {
		return 0, nil, err
	}

	last := lines[len(lines)-1]
	if !hasCode(last) || last[0] == '0' {
		return 0, nil, fmt.Errorf("invalid reply: %s", mail.CleanText(last, replyLineMax))
	}
	code, _ = strconv.Atoi(last[:3])

	for i, line := range lines {
		if hasCode(line) {
			line = line[min(4, len(line)):]
		}
		lines[i] = line[:min(len(line), replyLineMax)]
	}

	if !strings.HasPrefix(last, cmd.positive) {
		err = replyError{reply: parseReply(code, lines...)}
	}
	return code, lines, err
}

// receiveReply waits until the server has sent a complete reply, and returns its lines. If the connection is lost
// before, the error contains what the server has sent, because it may be the reason.
func (c *conn) receiveReply() (lines []string, err error) {
	for next := 0; ; {
		// Take the complete lines that have arrived.
		for {
			length := bytes.IndexByte(c.received[next:], '\n') + 1
			if length == 0 {
				break
			}
			line := strings.TrimRight(string(c.received[next:next+length]), "\r\n")
			lines = append(lines, c.secrets.Hide(line))
			next += length
			if endsReply(line, len(lines) == 1) {
				c.received = c.received[next:]
				return lines, nil
			}
		}

		if c.replySize > replySizeMax {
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

// hasCode reports whether a line begins with a reply code.
func hasCode(line string) bool {
	for i := range 3 {
		if i >= len(line) || line[i] < '0' || line[i] > '9' {
			return false
		}
	}
	return len(line) == 3 || line[3] == ' ' || line[3] == '-' || line[3] == '\t'
}

// endsReply reports whether a line is the last one of a reply. Some servers send further
// lines without a code.
func endsReply(line string, first bool) bool {
	if !hasCode(line) {
		return first
	}
	return len(line) == 3 || line[3] != '-'
}

// replyLineMax is the length to which lines of a reply are shortened. Servers should send 512
// bytes at most (RFC 5321 §4.5.3.1.5).
const replyLineMax = 1000

// listen reads from the server while it owes no reply: while a message is sent, and while
// the session is idle. If the server sends something or hangs up, the present write fails.
// stop ends the listening after the grace time, and reports whether the server has sent
// something or hung up.
func (c *conn) listen() (stop func(grace time.Duration) bool) {
	c.heard.Store(len(c.received) > 0)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if c.heard.Load() {
			return
		}
		n, err := c.Conn.Read(c.buffer[:])
		var timeout net.Error
		if n == 0 && errors.As(err, &timeout) && timeout.Timeout() {
			return // stop has set the deadline
		}
		c.received = append(c.received, c.buffer[:n]...)
		c.lost = err
		c.heard.Store(true)
		_ = c.SetWriteDeadline(time.Unix(1, 0)) // a time in the past interrupts the present write
	}()

	return func(grace time.Duration) bool {
		_ = c.SetReadDeadline(time.Now().Add(grace))
		<-done
		_ = c.SetReadDeadline(time.Time{})
		return c.heard.Load()
	}
}

// readEarlyReply returns the refusal that came before the end of the message. It returns
// false if the server has hung up without one, or has sent something else.
func (c *conn) readEarlyReply() (mail.Reply, bool) {
	r, _ := c.readReply(&command{timeout: earlyReplyTimeout})
	return r, isRefusal(r)
}
