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
	silentTicksMax = 5        // without a received byte; then the connection is closed
	queueMax       = 4 << 20  // bytes; senders wait while more are queued
	spareMax       = 1 << 20  // bytes; a larger buffer is not kept for reuse
	readBufferSize = 64 << 10 // bytes
)

var errSilent = errors.New("timed out waiting for data")

// side is one of the two ends of a connection.
type side bool

const (
	callingSide   side = true  // sends pings
	answeringSide side = false // answers them
)

// sendMode says what send does while more than queueMax bytes are queued.
type sendMode bool

const (
	neverWait   sendMode = true
	waitForRoom sendMode = false
)

// frameConn is what both ends of a connection between members have in common: it sends and
// receives the frames of many concurrent calls, and closes the connection if the peer is silent.
//
// All frames that are sent during a write go out together in the next write. Under load, many
// frames therefore share one system call and one TLS record.
type frameConn struct {
	conn        net.Conn
	ctx         context.Context // ends with the connection; its cause says why
	end         context.CancelCauseFunc
	silentTicks atomic.Int32 // since the last received byte
	hasReceived atomic.Bool  // at least one byte

	mu          sync.Mutex
	queue       []byte // frames to write
	spare       []byte // the buffer for the next queue
	writes      uint64 // number of writes begun
	queueShrunk *sync.Cond

	queued chan struct{} // signalled when the queue is not empty
}

// newFrameConn returns a connection that ends with ctx at the latest. The caller must call run.
func newFrameConn(ctx context.Context, conn net.Conn) *frameConn {
	c := &frameConn{conn: conn, queued: make(chan struct{}, 1)}
	c.ctx, c.end = context.WithCancelCause(ctx)
	c.queueShrunk = sync.NewCond(&c.mu)
	return c
}

// run passes received frames to handle until the connection ends, and returns the reason.
func (c *frameConn) run(own side, handle func(frame) error) error {
	var wg sync.WaitGroup
	wg.Go(c.closeAtEnd)
	wg.Go(c.writeQueue)
	wg.Go(func() { c.watchSilence(own) })
	r := bufio.NewReaderSize(activityReader{c}, readBufferSize)
	for {
		f, err := readFrame(r)
		if err == nil {
			err = handle(f)
		}
		if err != nil {
			c.end(err)
			break
		}
	}
	wg.Wait()
	return context.Cause(c.ctx)
}

// activityReader records received bytes. It is below the buffer, so that a large frame on
// a slow line does not count as silence.
type activityReader struct{ c *frameConn }

func (r activityReader) Read(b []byte) (int, error) {
	n, err := r.c.conn.Read(b)
	if n > 0 {
		r.c.silentTicks.Store(0)
		r.c.hasReceived.Store(true)
	}
	return n, err
}

// send queues a frame whose body consists of the given parts. It returns the number of the write that the frame
// will be part of; see wasWritten.
func (c *frameConn) send(mode sendMode, kind byte, call uint64, parts ...[]byte) (write uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for mode == waitForRoom && len(c.queue) > queueMax && c.ctx.Err() == nil {
		c.queueShrunk.Wait()
	}
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	c.queue = appendFrame(c.queue, kind, call, parts...)
	await.Signal(c.queued)
	return c.writes, nil
}

// wasWritten reports whether a write has begun, so that its frames may have reached the
// peer.
func (c *frameConn) wasWritten(write uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return write < c.writes
}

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
			c.end(err)
			return
		}
		c.keepSpare(b)
	}
}

// takeQueue returns the queued frames and begins a new queue. It returns nil if there is
// nothing to write.
func (c *frameConn) takeQueue() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil || len(c.queue) == 0 {
		return nil
	}
	b := c.queue
	c.queue, c.spare = c.spare[:0], nil
	c.writes++
	c.queueShrunk.Broadcast()
	return b
}

func (c *frameConn) keepSpare(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cap(b) <= spareMax {
		c.spare = b[:0]
	}
}

// watchSilence closes the connection when the peer is silent. It counts ticks instead of
// reading a clock. Otherwise, a process that was stopped for a minute would conclude that
// its peer has been silent.
func (c *frameConn) watchSilence(own side) {
	t := time.NewTicker(tickInterval)
	defer t.Stop()
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-t.C:
		}
		if c.silentTicks.Add(1) > silentTicksMax {
			c.end(errSilent)
			return
		}
		if own == callingSide {
			c.send(neverWait, framePing, 0)
		}
	}
}

// closeAtEnd waits until the connection has ended. Then it wakes the senders, and interrupts reads and writes.
func (c *frameConn) closeAtEnd() {
	<-c.ctx.Done()
	c.mu.Lock()
	c.queueShrunk.Broadcast()
	c.mu.Unlock()
	c.conn.Close()
}
