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

// This file implements buffered, interruptible reads from the client. Every
// read has a deadline, so a slow client can't hold a connection forever. A read
// can also be interrupted by Config.Draining during shutdown, or by Conn.Revoke
// when a full server evicts the connection.

// input is a connection's read buffer. Commands use a 2 KiB buffer, which keeps
// thousands of idle connections cheap. While receiving a message, we switch to
// a pooled 64 KiB buffer.
type input struct {
	buf               []byte  // current buffer: smallBuf or *largeBuf
	readPos, writePos int     // buf[readPos:writePos] is unread
	smallBuf          []byte  // for commands; maxLine bytes
	largeBuf          *[]byte // from largeBufferPool, or nil when not in use
	readErr           error   // sticky network error, returned by all later reads
}

var largeBufferPool = sync.Pool{New: func() any { b := make([]byte, largeBufferSize); return &b }}

func (in *input) unread() []byte { return in.buf[in.readPos:in.writePos] }

func (in *input) useLargeBuffer() {
	if in.largeBuf != nil {
		return
	}
	in.largeBuf = largeBufferPool.Get().(*[]byte)
	in.writePos = copy(*in.largeBuf, in.unread())
	in.readPos, in.buf = 0, *in.largeBuf
}

// freeLargeBuffer switches back to the small buffer if the unread data fits
// with room to read more. If discardUnread is set, it switches regardless,
// discarding whatever doesn't fit.
func (in *input) freeLargeBuffer(discardUnread bool) {
	fits := in.writePos-in.readPos < len(in.smallBuf)
	if in.largeBuf == nil || !fits && !discardUnread {
		return
	}
	n := copy(in.smallBuf, in.unread())
	largeBufferPool.Put(in.largeBuf)
	in.largeBuf = nil
	in.buf = in.smallBuf
	in.readPos, in.writePos = 0, n
}

// compact reclaims the space before the unread data if the buffer is empty or
// has been filled to the end.
func (in *input) compact() {
	if in.readPos == in.writePos {
		in.readPos, in.writePos = 0, 0
	} else if in.writePos == len(in.buf) {
		in.writePos = copy(in.buf, in.unread())
		in.readPos = 0
	}
}

// phase indicates what a connection is waiting for, which determines what can
// interrupt it.
type phase int

const (
	phaseServing     phase = iota // not waiting for the client; can't be interrupted
	phaseReceiving                // more of a message; interrupted by Revoke
	phaseConnecting               // a PROXY header or TLS handshake; interrupted by Revoke
	phaseTransaction              // a command within a transaction; interrupted by Revoke
	phaseIdle                     // a command outside a transaction; interrupted by Revoke or draining
)

// Errors returned by a read that was interrupted by shutdown (errDrained) or
// eviction (errRevoked). Each is a *mail.Reply to send to the client.
var (
	errDrained error = reply.ClosingSessions.Reply()
	errRevoked error = reply.Evicted.Reply()
)

// fill flushes any buffered replies, then reads once from the network into the
// input buffer, which must not be full of unread data. It returns errDrained or
// errRevoked if the read is interrupted. Any other error, including a timeout,
// is saved in c.readErr.
func (c *Conn) fill(deadline time.Time, waitingFor phase) error {
	if c.readErr != nil {
		return c.readErr
	}

	c.updateSlot(waitingFor) // startWaiting does this too, but it must be done before the client sees a reply
	if err := c.flush(writeTimeout); err != nil {
		c.readErr = err
		return err
	}

	c.compact()
	if err := c.startWaiting(deadline, waitingFor); err != nil {
		c.stopWaiting()
		return err
	}
	n, err := c.stream.Read(c.buf[c.writePos:])
	interrupted := c.stopWaiting()
	c.writePos += n
	c.lastIO = time.Now()

	switch {
	case n > 0:
		return nil // any error will recur on the next read
	case interrupted != nil && errors.Is(err, os.ErrDeadlineExceeded):
		return interrupted
	case err == nil:
		err = io.ErrNoProgress
	}
	c.readErr = err
	return err
}

// updateSlot reports what we're waiting for to c.Slot. When the server is full,
// the limiter may evict a connection that's idle or, with restrictions, one
// that's receiving, but never one that's being served. Any wait other than
// phaseReceiving counts as idle.
func (c *Conn) updateSlot(waitingFor phase) {
	if waitingFor == phaseReceiving {
		c.Slot.SetReceiving()
	} else {
		c.Slot.SetServing(false /* isServing */)
	}
}

// startWaiting sets the deadline and phase for an upcoming read, making it
// interruptible until stopWaiting is called. It returns errDrained or
// errRevoked if the read would be interrupted immediately. The deadline is set
// on c.socket, below any TLS layer.
func (c *Conn) startWaiting(deadline time.Time, waitingFor phase) error {
	c.updateSlot(waitingFor)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.phase = waitingFor
	c.socket.SetReadDeadline(deadline)
	c.interruptRead()
	return c.interruption()
}

// stopWaiting returns the connection to phaseServing after a read. It returns
// errDrained or errRevoked if either applied to the read.
func (c *Conn) stopWaiting() error {
	c.Slot.SetServing(true)
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.interruption()
	c.phase = phaseServing
	return err
}

// interruption returns errDrained or errRevoked if the current phase should be
// interrupted, and nil otherwise. c.mu must be held.
func (c *Conn) interruption() error {
	switch {
	case c.phase == phaseIdle && c.draining:
		return errDrained
	case c.phase != phaseServing && c.isRevoked():
		return errRevoked
	}
	return nil
}

// interruptRead aborts the current or upcoming read if it should be
// interrupted. c.mu must be held.
func (c *Conn) interruptRead() {
	if c.interruption() != nil {
		c.socket.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past unblocks the read
	}
}

var errLineTooLong = errors.New("line too long")

// readLine returns the next line, including its LF. The result is only valid
// until the next call to fill. A line longer than maxLine is discarded, and
// errLineTooLong is returned.
func (c *Conn) readLine(deadline time.Time, waitingFor phase) ([]byte, error) {
	return c.readLineUsing(func() error { return c.fill(deadline, waitingFor) })
}

// readLineUsing is like readLine, but calls fill to get more input.
func (c *Conn) readLineUsing(fill func() error) ([]byte, error) {
	searched := 0 // number of unread bytes already searched for LF
	tooLong := false
	for {
		if i := bytes.IndexByte(c.unread()[searched:], '\n'); i >= 0 {
			line := c.buf[c.readPos : c.readPos+searched+i+1]
			c.readPos += len(line)
			if tooLong || len(line) > maxLine {
				return nil, errLineTooLong
			}
			return line, nil
		}

		searched = c.writePos - c.readPos
		// Drop what we have of an overlong line, but keep reading up to its LF
		// so that the rest isn't mistaken for another line.
		if searched >= maxLine {
			tooLong, searched = true, 0
			c.readPos = c.writePos
		}

		if err := fill(); err != nil {
			return nil, err
		}
	}
}

// pace tracks a message's transfer rate in order to enforce Config.MinRate.
// Only time spent waiting for the client counts, so the client isn't penalized
// for our slow disks or replication.
type pace struct {
	deadline time.Time     // for the whole message
	waited   time.Duration // total time spent waiting for the client
	bytes    int64         // total bytes received
}

func (c *Conn) newPace() pace { return pace{deadline: c.deadlineIn(c.cfg.Timeouts.Message)} }

// fillMessage is like fill, but for message content. It enforces
// Timeouts.Block, Config.MinRate and the message deadline, and fails with
// ErrSlow, ErrLost or errRevoked. waitingFor is phaseReceiving, or
// phaseTransaction if a BDAT chunk is being discarded.
func (c *Conn) fillMessage(p *pace, waitingFor phase) error {
	start := time.Now()
	deadline := start.Add(c.cfg.Timeouts.Block)
	if rate := c.cfg.MinRate; rate > 0 {
		// The client starts with Timeouts.Block of credit, and earns another
		// second for every rate bytes it sends.
		credit := c.cfg.Timeouts.Block + time.Duration(p.bytes/rate)*time.Second - p.waited
		deadline = earlier(deadline, start.Add(credit))
	}
	before := c.writePos - c.readPos
	err := c.fill(earlier(deadline, p.deadline), waitingFor)
	n := c.writePos - c.readPos - before
	if waitingFor == phaseReceiving {
		// A client that keeps sending is less likely to be evicted.
		c.Slot.RecordInput(n)
	}
	p.waited += time.Since(start)
	p.bytes += int64(n)
	return messageReadError(err)
}

// messageReadError maps a read error in the middle of a message to ErrSlow or
// ErrLost. nil and errRevoked are returned unchanged.
//
// io.EOF must never get through, because callers take it to mean that the
// message is complete. A client can close the connection cleanly, even with a
// TLS close_notify, before it has sent the whole message.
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
