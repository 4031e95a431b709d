package frontend

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
)

const (
	// replyTimeout limits the wait for all replies except that to a message. It is
	// longer than the limits that a member has for its own work.
	replyTimeout = 2 * time.Minute
	// commitTimeout limits the wait for the reply to a message. The member's mail
	// filters may take nine minutes, and its commit-timeout is 30 seconds by default.
	commitTimeout = 10 * time.Minute
	writeTimeout  = time.Minute

	replyMax = 64 << 10 // size of a reply with all its lines, in bytes
)

// errStream means that a member has closed the connection, or has not sent SMTP.
var errStream = errors.New("the connection to the member broke")

// stream is an SMTP connection from the front end to a member, the server of the cluster that
// stores the mail. It is a minimal SMTP client that buffers its output, so that several commands
// go out in one write. It serves one transaction after the other.
//
// Only abort may be called at any time from another goroutine.
type stream struct {
	member   *member
	nc       net.Conn
	r        *bufio.Reader
	out      []byte // commands and data that are not sent yet
	lastUsed time.Time
	unused   bool // it has served no transaction yet
}

// greet reads the greeting of a new connection, and sends EHLO.
func (s *stream) greet(hostname string) error {
	s.nc.SetDeadline(time.Now().Add(dialTimeout))
	if err := s.expectReply(220); err != nil {
		return err
	}
	s.addCommand("EHLO " + hostname)
	return s.expectReply(250)
}

func (s *stream) expectReply(code int) error {
	r, err := s.parseReply()
	if err != nil {
		return err
	}
	if r.Code != code {
		return fmt.Errorf("the member answers %w", r)
	}
	return nil
}

// addCommand adds a command to the output. It is sent with the next flush, or before
// the next reply is read.
func (s *stream) addCommand(line string) { s.out = append(append(s.out, line...), '\r', '\n') }

func (s *stream) flush() error {
	if len(s.out) == 0 {
		return nil
	}
	s.nc.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := s.nc.Write(s.out)
	s.out = s.out[:0]
	if err != nil {
		return fmt.Errorf("%w: %w", errStream, err)
	}
	return nil
}

// readReply sends the output, and waits for the next reply.
func (s *stream) readReply(timeout time.Duration) (*mail.Reply, error) {
	s.nc.SetReadDeadline(time.Now().Add(timeout))
	return s.parseReply()
}

// parseReply sends the output, and reads a reply of one or more lines.
func (s *stream) parseReply() (*mail.Reply, error) {
	if err := s.flush(); err != nil {
		return nil, err
	}
	var r mail.Reply
	var text []string
	for size := 0; ; {
		line, err := s.r.ReadSlice('\n')
		size += len(line)
		if err != nil || size > replyMax {
			return nil, fmt.Errorf("%w: %w", errStream, errors.Join(err, io.ErrUnexpectedEOF))
		}
		code, more, rest, ok := parseLine(strings.TrimRight(string(line), "\r\n"))
		codeChanged := r.Code != 0 && code != r.Code
		if !ok || codeChanged {
			return nil, fmt.Errorf("%w: invalid reply %q", errStream, line)
		}
		r.Code = code
		if enhanced, after, ok := mail.CutEnhanced(code, rest); ok {
			r.Enhanced, rest = enhanced, after
		}
		text = append(text, rest)
		if !more {
			r.Text = strings.Join(text, " ")
			return &r, nil
		}
	}
}

// parseLine parses one line of a reply (RFC 5321 §4.2). more is true if another line
// follows.
func parseLine(line string) (code int, more bool, text string, ok bool) {
	if len(line) < 3 {
		return 0, false, "", false
	}
	code, err := strconv.Atoi(line[:3])
	if err != nil || code < 200 || code > 599 {
		return 0, false, "", false
	}
	if len(line) == 3 {
		return code, false, "", true
	}
	more = line[3] == '-'
	return code, more, line[4:], more || line[3] == ' '
}

// abort makes all reads and writes fail, including those in progress, by a deadline in the past.
func (s *stream) abort() { _ = s.nc.SetDeadline(time.Unix(1, 0)) }
