package link

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
)

const (
	tickInterval   = time.Second
	maxSilentTicks = 5        // close the connection after this many ticks without input
	maxQueue       = 4 << 20  // bytes queued before a send with waitForSpace blocks
	maxSpare       = 1 << 20  // largest write buffer kept for reuse, in bytes
	readBufferSize = 64 << 10 // bytes
)

var errSilent = errors.New("timed out waiting for data")

// side distinguishes the client and server ends of a connection.
type side bool

const (
	clientSide side = true  // sends pings
	serverSide side = false // responds with pongs
)

// sendMode specifies whether send blocks while more than maxQueue bytes are queued.
type sendMode bool

const (
	neverWait    sendMode = true
	waitForSpace sendMode = false
)

// frameConn is the framing layer shared by clientConn and serverConn. It sends
// and receives frames for many concurrent calls, and closes the connection if
// the peer stops responding.
//
// Writes are batched: frames queued during one write all go out in the next.
// Under load, many frames share a single system call and TLS record.
type frameConn struct {
	conn        net.Conn
	ctx         context.Context // canceled, with a cause, when the connection closes
	cancel      context.CancelCauseFunc
	silentTicks atomic.Int32 // ticks since the last byte was received
	hasReceived atomic.Bool  // whether any data has arrived

	mu            sync.Mutex
	queue         []byte // encoded frames waiting to be written
	spare         []byte // reusable buffer for the next queue
	writesStarted uint64 // also the sequence number of the next write
	queueShrunk   *sync.Cond

	queued chan struct{} // wakes writeQueue when a frame is queued
}

// newFrameConn wraps conn, which will be closed when ctx is done, if not
// before. The caller must call run.
func newFrameConn(ctx context.Context, conn net.Conn) *frameConn {
	c := &frameConn{conn: conn, queued: make(chan struct{}, 1)}
	c.ctx, c.cancel = context.WithCancelCause(ctx)
	c.queueShrunk = sync.NewCond(&c.mu)
	return c
}

// run calls handle for each incoming frame until the connection closes or
// handle fails. It returns the error that closed the connection.
func (c *frameConn) run(localSide side, handle func(frame) error) error {
	var wg sync.WaitGroup
	wg.Go(c.closeWhenDone)
	wg.Go(c.writeQueue)
	wg.Go(func() { c.watchSilence(localSide) })
	r := bufio.NewReaderSize(activityReader{c}, readBufferSize)
	for {
		f, err := readFrame(r)
		if err == nil {
			err = handle(f)
		}
		if err != nil {
			c.cancel(err)
			break
		}
	}
	wg.Wait()
	return context.Cause(c.ctx)
}

// activityReader resets the silence counter whenever data arrives. It works on
// bytes rather than frames so that a large frame on a slow network isn't
// mistaken for silence.
type activityReader struct{ c *frameConn }

func (r activityReader) Read(b []byte) (int, error) {
	n, err := r.c.conn.Read(b)
	if n > 0 {
		r.c.silentTicks.Store(0)
		r.c.hasReceived.Store(true)
	}
	return n, err
}

// send queues a frame whose body is the concatenation of parts. It returns the
// sequence number of the write that will carry the frame. If the connection
// closes, the caller can pass that to wasWritten to find out whether the peer
// may have received it.
func (c *frameConn) send(mode sendMode, frameType byte, callID uint64, parts ...[]byte) (writeSeq uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for mode == waitForSpace && len(c.queue) > maxQueue && c.ctx.Err() == nil {
		c.queueShrunk.Wait()
	}
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	c.queue = appendFrame(c.queue, frameType, callID, parts...)
	await.Signal(c.queued)
	return c.writesStarted, nil
}

// wasWritten reports whether the given write has started, in which case its
// frames may have reached the peer.
func (c *frameConn) wasWritten(writeSeq uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return writeSeq < c.writesStarted
}

// writeQueue writes batches of queued frames until the connection closes.
func (c *frameConn) writeQueue() {
	for {
		select {
		case <-c.queued:
		case <-c.ctx.Done():
			return
		}
		b := c.takeQueue()
		if len(b) == 0 {
			continue
		}
		if _, err := c.conn.Write(b); err != nil {
			c.cancel(err)
			return
		}
		c.keepSpare(b)
	}
}

// takeQueue empties the queue and returns its contents, marking the start of a
// write. It returns nil if the queue is empty or the connection is closed.
func (c *frameConn) takeQueue() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil || len(c.queue) == 0 {
		return nil
	}
	b := c.queue
	c.queue, c.spare = c.spare[:0], nil
	c.writesStarted++
	c.queueShrunk.Broadcast()
	return b
}

func (c *frameConn) keepSpare(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cap(b) <= maxSpare {
		c.spare = b[:0]
	}
}

// watchSilence closes the connection if nothing arrives for more than
// maxSilentTicks. On the client side, it also sends a ping on every tick.
//
// It counts ticks rather than reading the clock. Otherwise, a process that had
// been suspended for a minute would wake up and blame the silence on its peer.
func (c *frameConn) watchSilence(localSide side) {
	t := time.NewTicker(tickInterval)
	defer t.Stop()
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-t.C:
		}
		if c.silentTicks.Add(1) > maxSilentTicks {
			c.cancel(errSilent)
			return
		}
		if localSide == clientSide {
			c.send(neverWait, framePing, 0)
		}
	}
}

// closeWhenDone waits for c.ctx to be canceled, then wakes blocked senders and
// closes the underlying connection to interrupt any I/O.
func (c *frameConn) closeWhenDone() {
	<-c.ctx.Done()
	c.mu.Lock()
	c.queueShrunk.Broadcast()
	c.mu.Unlock()
	c.conn.Close()
}
