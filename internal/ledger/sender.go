package ledger

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
)

// Sender sends test messages over concurrent SMTP sessions and records them,
// along with their acknowledgments, in a Ledger. Like a real mail server, it
// retries each message on the next target until one accepts it.
type Sender struct {
	Ledger  *Ledger
	Targets []string // host:port of each server, tried in turn after a failure
	From    string   // envelope sender
	// Recipient returns the address to send message n to. Messages are numbered from 0.
	Recipient  func(n int) string
	Size       func(n int) int // approximate body size of message n, in bytes
	Count      int             // number of messages; 0 to send until the context is done
	Sessions   int             // number of concurrent sessions
	Timeout    time.Duration   // per transaction; defaults to one minute
	RetryDelay time.Duration   // wait between attempts
	Interval   time.Duration   // minimum time between messages in each session
	// Progress, if not nil, is called after each acknowledgment with the total
	// so far. Sessions may call it concurrently.
	Progress func(accepted int)
	// Login, if not nil, is called after EHLO to start TLS and authenticate.
	Login func(*smtp.Client) error

	next  atomic.Int64 // number of the next message
	runID string       // random prefix that keeps markers unique across runs
}

// messagesPerConn is the number of messages to send before reconnecting.
const messagesPerConn = 20

// Run sends messages until Count have been acknowledged or ctx is done.
// Unacknowledged messages remain in the ledger.
func (s *Sender) Run(ctx context.Context) {
	s.runID = rand.Text()[:12]
	s.next.Store(0)
	var wg sync.WaitGroup
	for i := range s.Sessions {
		wg.Go(func() { s.runSession(ctx, i) })
	}
	wg.Wait()
}

// runSession sends messages one at a time until the run is over. target is the
// index of the first server to try, modulo len(s.Targets).
func (s *Sender) runSession(ctx context.Context, target int) {
	var c *conn
	defer func() { c.close() }()
	for ctx.Err() == nil {
		n := int(s.next.Add(1) - 1)
		if s.Count > 0 && n >= s.Count {
			return
		}
		began := time.Now()
		c = s.sendUntilAccepted(ctx, c, n, &target)
		await.Sleep(ctx, s.Interval-time.Since(began))
	}
}

// sendUntilAccepted sends message n, retrying until it's acknowledged or ctx is
// done. It starts with c, the previous message's connection, which may be nil.
// After each failure, it increments *target to move on to the next server. It
// returns the connection to reuse for the next message, or nil.
func (s *Sender) sendUntilAccepted(ctx context.Context, c *conn, n int, target *int) *conn {
	text, e := s.compose(n)
	for ctx.Err() == nil {
		addr := s.Targets[*target%len(s.Targets)]
		var err error
		if c == nil || c.sent >= messagesPerConn {
			c.close()
			c, err = s.dial(ctx, addr)
		}
		if err == nil {
			err = s.sendMessage(c, e, n, text)
		}

		if err == nil {
			if s.Progress != nil {
				s.Progress(s.Ledger.Accepted())
			}
			return c
		}

		if rejection, ok := errors.AsType[*textproto.Error](err); ok && rejection.Code >= 500 {
			s.Ledger.recordRejection(rejection.Error())
		}
		c.close()
		c = nil
		*target++
		await.Sleep(ctx, s.RetryDelay)
	}
	return c
}

// SendOnce makes a single attempt to send message n to addr over a new
// connection. It returns the message's marker even on failure.
func (s *Sender) SendOnce(ctx context.Context, addr string, n int) (marker string, err error) {
	text, e := s.compose(n)
	c, err := s.dial(ctx, addr)
	if err != nil {
		return e.Marker, err
	}
	defer c.close()
	return e.Marker, s.sendMessage(c, e, n, text)
}

func (s *Sender) sendMessage(c *conn, e *Entry, n int, text []byte) error {
	_ = c.nc.SetDeadline(time.Now().Add(s.timeout()))
	if err := c.smtp.Mail(s.From); err != nil {
		return err
	}
	if err := c.smtp.Rcpt(s.Recipient(n)); err != nil {
		return err
	}
	s.Ledger.countAttempt(e) // from this point on, the server may have the message
	id, err := c.data(text)
	if err != nil {
		return err
	}
	c.sent++
	s.Ledger.recordAck(e, c.addr, id, time.Now())
	return nil
}

// compose generates message n with a random body and adds it to the ledger.
func (s *Sender) compose(n int) ([]byte, *Entry) {
	marker := fmt.Sprintf("%s-%d", s.runID, n)
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s: %s\r\nFrom: <%s>\r\nTo: <%s>\r\nSubject: message %d\r\nMessage-ID: <%s@ledger.invalid>\r\nDate: Thu, 01 Jan 2026 00:00:00 +0000\r\n\r\n",
		Marker, marker, s.From, s.Recipient(n), n, marker)
	// Base64 expands every 3 bytes to 4.
	raw := make([]byte, s.Size(n)*3/4)
	_, _ = rand.Read(raw)
	for line := range slices.Chunk(raw, 57) { // 76 characters per line in base64
		b.WriteString(base64.StdEncoding.EncodeToString(line) + "\r\n")
	}
	b.WriteString(".dot\r\n..dots\r\n") // exercise SMTP dot-stuffing
	_, sum := Fingerprint(b.Bytes())
	e := &Entry{Marker: marker, Sum: sum}
	s.Ledger.add(e)
	return b.Bytes(), e
}

func (s *Sender) timeout() time.Duration { return cmp.Or(s.Timeout, time.Minute) }

// conn is an SMTP client connection.
type conn struct {
	addr string
	nc   net.Conn
	smtp *smtp.Client
	sent int
}

func (s *Sender) dial(ctx context.Context, addr string) (*conn, error) {
	d := net.Dialer{Timeout: 5 * time.Second}
	nc, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	_ = nc.SetDeadline(time.Now().Add(s.timeout()))
	c, err := smtp.NewClient(nc, "localhost")
	if err == nil {
		err = c.Hello("ledger.invalid")
	}
	if err == nil && s.Login != nil {
		err = s.Login(c)
	}
	if err != nil {
		nc.Close()
		return nil, err
	}
	return &conn{addr: addr, nc: nc, smtp: c}, nil
}

// data sends the message content and returns the queue ID from the 250 reply.
// We can't use smtp.Client.Data because it discards the reply text.
func (c *conn) data(text []byte) (id string, err error) {
	t := c.smtp.Text
	if err := t.PrintfLine("DATA"); err != nil {
		return "", err
	}
	if _, _, err := t.ReadResponse(354); err != nil {
		return "", err
	}

	w := t.DotWriter()
	if _, err := w.Write(text); err != nil {
		return "", err
	}
	if err := w.Close(); err != nil {
		return "", err
	}

	_, line, err := t.ReadResponse(250)
	if err != nil {
		return "", err
	}
	_, after, _ := strings.Cut(line, "queued as ")
	id, _, _ = strings.Cut(after, " ")
	return id, nil
}

func (c *conn) close() {
	if c != nil {
		c.nc.Close()
	}
}
