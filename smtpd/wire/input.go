package wire

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"mailraft/internal/mail/reply"
)

// This file reads the commands and messages of a client from the network. Every wait has a
// deadline, so that a slow client cannot keep a connection for ever. Two events can end a wait
// early: Config.Draining, when the server stops, and Revoke, when the server is full and gives the
// connection's place (its share of the connection limit) to a new client.

// input buffers data from the network. An idle connection has only 2 KiB for commands, so
// that thousands of connections are cheap. While a message is received, it uses a buffer of
// 64 KiB from a pool.
type input struct {
	buf     []byte  // small or *big
	r, w    int     // buf[r:w] is unread
	small   []byte  // for commands
	big     *[]byte // from bodyPool; nil while it is not in use
	readErr error   // error of the network; further reads return it again
}

var bodyPool = sync.Pool{New: func() any { b := make([]byte, bodyBuf); return &b }}

func (in *input) unread() []byte { return in.buf[in.r:in.w] }

func (in *input) useLargeBuffer() {
	if in.big != nil {
		return
	}
	in.big = bodyPool.Get().(*[]byte)
	in.w = copy(*in.big, in.unread())
	in.r, in.buf = 0, *in.big
}

// freeLargeBuffer returns to the small buffer if the unread data fits into it. If
// forget is true, it does so in any case, and unread data can be lost.
func (in *input) freeLargeBuffer(forget bool) {
	fits := in.w-in.r < len(in.small)
	if in.big == nil || !fits && !forget {
		return
	}
	n := copy(in.small, in.unread())
	bodyPool.Put(in.big)
	in.big = nil
	in.buf = in.small
	in.r, in.w = 0, n
}

// makeRoom makes space after the unread data.
func (in *input) makeRoom() {
	if in.r == in.w {
		in.r, in.w = 0, 0
	} else if in.w == len(in.buf) {
		in.w = copy(in.buf, in.unread())
		in.r = 0
	}
}

// phase says what the connection is waiting for, and thereby what can interrupt it.
type phase int

const (
	serving     phase = iota // for nothing
	receiving                // for a part of a message; Revoke interrupts it
	connecting               // for a PROXY header or a TLS handshake; Revoke interrupts it
	transaction              // for a command within a transaction; Revoke interrupts it
	idle                     // for a command outside a transaction; Revoke and draining interrupt it
)

// Errors of an interrupted read. They are the replies that the client gets.
var (
	errDrained error = reply.Stopping.Reply()
	errRevoked error = reply.Replaced.Reply()
)

// fill sends outstanding replies, and reads once from the network. If the read is
// interrupted, it returns errDrained or errRevoked.
func (c *Conn) fill(deadline time.Time, waitingFor phase) error {
	if c.readErr != nil {
		return c.readErr
	}

	c.updatePlace(waitingFor) // first, so that the place is up to date when the client gets a reply
	if err := c.flush(writeTime); err != nil {
		c.readErr = err
		return err
	}

	c.makeRoom()
	if err := c.startWaiting(deadline, waitingFor); err != nil {
		c.stopWaiting()
		return err
	}
	n, err := c.nc.Read(c.buf[c.w:])
	interrupted := c.stopWaiting()
	c.w += n

	switch {
	case n > 0:
		return nil // the next read returns the error again
	case interrupted != nil && errors.Is(err, os.ErrDeadlineExceeded):
		return interrupted
	case err == nil:
		err = io.ErrNoProgress
	}
	c.readErr = err
	return err
}

// updatePlace tells the connection limit what the connection waits for. The limit uses this
// to choose the connection that it closes when the server is full.
func (c *Conn) updatePlace(waitingFor phase) {
	if waitingFor == receiving {
		c.Place.SetReceiving()
	} else {
		c.Place.SetServing(false)
	}
}

// startWaiting is called before a read. It returns an error if the connection must be
// closed because of draining or Revoke.
func (c *Conn) startWaiting(deadline time.Time, waitingFor phase) error {
	c.updatePlace(waitingFor)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.phase = waitingFor
	c.raw.SetReadDeadline(deadline)
	c.interruptRead()
	return c.interruption()
}

// stopWaiting is called after a read. It returns an error if draining or Revoke has interrupted
// it.
func (c *Conn) stopWaiting() error {
	c.Place.SetServing(true)
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.interruption()
	c.phase = serving
	return err
}

// interruption returns why the connection must be closed now, or nil. The caller holds mu.
func (c *Conn) interruption() error {
	switch {
	case c.phase == idle && c.drain:
		return errDrained
	case c.phase != serving && c.revoked:
		return errRevoked
	}
	return nil
}

// interruptRead ends a read that may be interrupted. The caller holds mu.
func (c *Conn) interruptRead() {
	if c.interruption() != nil {
		c.raw.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past ends the read at once
	}
}

var errLong = errors.New("line too long")

// readLine returns a line with its LF. The line is valid until the next fill. It drops a
// line that is too long, and returns errLong.
func (c *Conn) readLine(deadline time.Time, waitingFor phase) ([]byte, error) {
	seen := 0 // unread bytes that are known to contain no LF
	long := false
	for {
		if i := bytes.IndexByte(c.unread()[seen:], '\n'); i >= 0 {
			line := c.buf[c.r : c.r+seen+i+1]
			c.r += len(line)
			if long || len(line) > lineMax {
				return nil, errLong
			}
			return line, nil
		}

		seen = c.w - c.r
		if seen >= lineMax {
			long, seen = true, 0
			c.r = c.w
		}

		if err := c.fill(deadline, waitingFor); err != nil {
			return nil, err
		}
	}
}

// pace measures how fast a client sends a message. Only the time in which the server
// waits for the client counts, because the client is not responsible for slow disks or
// members.
type pace struct {
	end    time.Time     // deadline for the whole message
	waited time.Duration // time spent waiting for the client
	bytes  int64         // received in this time
}

func (c *Conn) newPace() pace { return pace{end: c.deadlineIn(c.cfg.Timeouts.Message)} }

// fillMessage is like fill, but for the content of a message. It applies the limits of
// time, and returns ErrSlow, ErrLost or errRevoked.
func (c *Conn) fillMessage(p *pace, waitingFor phase) error {
	start := time.Now()
	deadline := start.Add(c.cfg.Timeouts.Block)
	if rate := c.cfg.RateMin; rate > 0 {
		// The client starts with a credit of Timeouts.Block, and earns a second for each rate bytes.
		due := c.cfg.Timeouts.Block + time.Duration(p.bytes/rate)*time.Second - p.waited
		deadline = earlier(deadline, start.Add(due))
	}
	before := c.w - c.r
	err := c.fill(earlier(deadline, p.end), waitingFor)
	n := c.w - c.r - before
	if waitingFor == receiving {
		c.Place.RecordInput(n)
	}
	p.waited += time.Since(start)
	p.bytes += int64(n)
	return messageReadError(err)
}

// messageReadError converts the error of a read inside a message. io.EOF must not get
// through, because it would mean that the message is complete. The client can close the
// connection in an orderly way before the end of the message, even with close_notify in
// TLS.
func messageReadError(err error) error {
	switch {
	case err == nil || err == errRevoked:
		return err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return ErrSlow
	}
	return ErrLost
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
