package remote

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/textproto"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
)

// replySizeMax limits the bytes between two writes. An LMTP server may send a hundred replies
// with several lines of 512 bytes (RFC 5321 §4.5.3.1.5) after the final dot.
const replySizeMax = 256 << 10

var (
	errReplySize  = errors.New("the reply of the server is too long")
	errEarlyReply = errors.New("the server replied before the end of the message")
	errUnasked    = errors.New("the server sent a reply before a command")
)

// conn wraps the connection to a server, to protect the SMTP client (go-smtp and net/textproto)
// from servers that break the protocol. A reply that is taken for the wrong command could lose
// or return mail.
//
//   - It detects replies that no command has asked for. Otherwise they would be taken for
//     the reply to the next command.
//   - It corrects replies that these packages do not understand, see correctReply.
//   - It limits the length of replies, and the time of each write while a message is sent.
//     One limit for the whole message would interrupt a slow but steady server.
type conn struct {
	net.Conn
	replySize int         // bytes received since the last write
	received  []byte      // from the server, after the last complete reply
	reply     []byte      // rest of the corrected reply that Read returns at present
	command   string      // verb of the last command; "." after the end of a message
	listening bool        // listen is running, because a message is sent or the session is idle
	heard     atomic.Bool // while listening, the server has sent something or hung up
	lost      error       // why the connection was lost while listening
	refusal   string      // the server's refusal of EHLO, for the error if it hangs up instead of replying to HELO
}

// checkUnasked returns an error if the server has sent more than the reply to the last command.
func (c *conn) checkUnasked() error {
	if len(c.reply)+len(c.received) > 0 {
		return fmt.Errorf("%w: %s", errUnasked, mail.CleanText(string(c.received), replyLineMax))
	}
	return nil
}

// Write returns errUnasked if the server has sent a reply that nothing has asked for, and
// errEarlyReply if it has replied to a message that is still being sent.
func (c *conn) Write(b []byte) (int, error) {
	c.replySize = 0
	if !c.listening {
		if err := c.checkUnasked(); err != nil {
			return 0, err
		}
		c.command = "."
		if bytes.IndexByte(b, '\n') == len(b)-1 { // not the end of a message
			verb, _, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
			c.command = verb
		}
		return c.Conn.Write(b)
	}
	if err := c.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return 0, err
	}
	if c.heard.Load() { // checked after the deadline is set, because listen sets it to the past
		return 0, errEarlyReply
	}
	return c.Conn.Write(b)
}

// Read returns bytes of one reply only, so that the buffer of the caller never contains a
// further reply.
func (c *conn) Read(b []byte) (int, error) {
	if len(c.reply) == 0 {
		if err := c.receiveReply(); err != nil {
			return 0, err
		}
	}
	n := copy(b, c.reply)
	c.reply = c.reply[n:]
	return n, nil
}

// receiveReply waits until the server has sent a complete reply. If the connection is lost
// before, the error contains what the server has sent, because it may be the reason.
func (c *conn) receiveReply() error {
	b := make([]byte, 4096)
	var lines []string
	for next := 0; ; {
		for {
			length := bytes.IndexByte(c.received[next:], '\n') + 1
			if length == 0 {
				break
			}
			line := strings.TrimRight(string(c.received[next:next+length]), "\r\n")
			lines = append(lines, line)
			next += length
			if endsReply(line, len(lines) == 1) {
				c.reply = c.correctReply(lines)
				c.received = c.received[next:]
				return nil
			}
		}
		if c.replySize > replySizeMax {
			return errReplySize
		}
		n, err := c.Conn.Read(b)
		c.replySize += n
		c.received = append(c.received, b[:n]...)
		if n == 0 && err != nil {
			if len(c.received) > 0 {
				err = fmt.Errorf("%w after the incomplete reply: %s", err, mail.CleanText(string(c.received), replyLineMax))
			}
			return err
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
// bytes at most (RFC 5321 §4.5.3.1.5), and go-smtp closes the connection after 2,000.
const replyLineMax = 1000

// correctReply changes a reply to the form that go-smtp and net/textproto expect:
//
//   - All lines have the code of the last one, which alone counts. Postscreen begins with
//     "220-" and then refuses the connection with 521.
//   - There is a space after the code, even if no text follows (RFC 5321 §4.2).
//   - Extensions are in upper case. Servers may write them in any case (RFC 5321 §4.1.1.1).
//   - A positive reply to MAIL has the code 250. Only the first digit matters to a client that
//     does not know the others (RFC 5321 §4.3.2).
//   - Every permanent refusal of EHLO has the code 502, for which go-smtp tries HELO (RFC
//     5321 §3.2). If the server refuses that as well, its own code counts.
func (c *conn) correctReply(lines []string) []byte {
	last := lines[len(lines)-1]
	if !hasCode(last) {
		return []byte(last + "\r\n")
	}
	code := last[:3]
	switch {
	case c.command == "EHLO" && code[0] == '5':
		code = "502"
		c.refusal = mail.CleanText(strings.Join(lines, " "), replyTextMax)
	case c.command == "MAIL" && code[:2] == "25":
		code = "250"
	}
	hasKeywords := (c.command == "EHLO" || c.command == "LHLO") && code[0] == '2'
	var reply []byte
	for i, line := range lines {
		text, separator := line, byte('-')
		if hasCode(line) {
			text = line[min(4, len(line)):]
		}
		if i == len(lines)-1 {
			separator = ' '
		}
		if hasKeywords {
			text = strings.ToUpper(text)
		}
		reply = append(append(reply, code...), separator)
		reply = append(append(reply, text[:min(len(text), replyLineMax)]...), '\r', '\n')
	}
	return reply
}

// listen reads from the server while it owes no reply: while a message is sent, and while
// the session is idle. If the server sends something or hangs up, the present write fails.
// stop ends the listening after the grace time, and reports whether the server has sent
// something or hung up.
func (c *conn) listen() (stop func(grace time.Duration) bool) {
	c.heard.Store(len(c.received) > 0)
	c.listening = true
	done := make(chan struct{})
	go func() {
		defer close(done)
		if c.heard.Load() {
			return
		}
		b := make([]byte, 512)
		n, err := c.Conn.Read(b)
		var timeout net.Error
		if n == 0 && errors.As(err, &timeout) && timeout.Timeout() {
			return // stop has set the deadline
		}
		c.received = append(c.received, b[:n]...)
		c.lost = err
		c.heard.Store(true)
		_ = c.SetWriteDeadline(time.Unix(1, 0)) // a time in the past interrupts the present write
	}()
	return func(grace time.Duration) bool {
		_ = c.SetReadDeadline(time.Now().Add(grace))
		<-done
		_ = c.SetReadDeadline(time.Time{})
		c.listening = false
		return c.heard.Load()
	}
}

// readEarlyReply returns the refusal that came before the end of the message. It returns
// false if the server has hung up without one, or has sent something else.
func (c *conn) readEarlyReply() (mail.Reply, bool) {
	_ = c.SetReadDeadline(time.Now().Add(earlyReplyTimeout))
	defer c.SetReadDeadline(time.Time{})
	code, text, err := textproto.NewReader(bufio.NewReader(c)).ReadResponse(0)
	if err != nil || code/100 != 4 && code/100 != 5 {
		return mail.Reply{}, false
	}
	return parseReply(code, text), true
}
