package replica

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// session is one connection to a peer, which carries all uploads of message content to that
// peer. Uploads put their frames into a queue, and one goroutine writes the queue, so that a slow
// peer blocks no upload by itself. The queue is limited in total and for each upload (its share),
// so that one large message cannot delay the small ones. A second goroutine passes the peer's
// answers to the uploads. A session ends once: a new connection is a new session.
//
// A target is the part of one upload that concerns this peer. An upload "leaves out" a peer by continuing without it.
type session struct {
	link   *link
	conn   net.Conn
	dec    *decoder
	queued chan struct{} // signalled when the queue is not empty
	done   chan struct{} // closed when the session has ended
	isFull atomic.Bool   // the peer has said that its disk is full

	mu         sync.Mutex
	err        error // why the session has ended; nil while it runs
	queue      []item
	bytes      int64                      // memory of frames that are queued or being written
	unanswered map[mail.ContentID]*target // uploads that wait for the peer's answer
	slow       bool                       // see hasNoGrace
	blocked    []*target                  // to wake when bytes were written
}

// item is a queued frame. The data of a target that was left out is skipped.
type item struct {
	b  *buffer
	to *target // nil for control frames, which are never skipped
}

// queueResult is the result of queueData.
type queueResult int

const (
	frameQueued queueResult = iota
	queueFull
	sessionDead
)

func newSession(l *link, conn net.Conn, dec *decoder) *session {
	return &session{
		link:       l,
		conn:       conn,
		dec:        dec,
		queued:     make(chan struct{}, 1),
		done:       make(chan struct{}),
		unanswered: map[mail.ContentID]*target{},
	}
}

// run serves the connection until it ends or ctx does, and returns the reason.
func (s *session) run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { s.end(ErrClosed) })
	defer stop()
	var writer sync.WaitGroup
	writer.Go(func() { s.end(s.writeFrames()) })
	s.end(s.readAnswers())
	writer.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// end closes the connection, drops the queue, and notifies all uploads that use
// the session. Only the first call has an effect.
func (s *session) end(err error) {
	s.mu.Lock()
	if s.err != nil {
		s.mu.Unlock()
		return
	}
	s.err = err
	queue, unanswered, blocked := s.queue, s.unanswered, s.blocked
	s.queue, s.unanswered, s.blocked = nil, nil, nil
	s.bytes = 0
	close(s.done)
	s.mu.Unlock()

	for _, it := range queue {
		it.b.free()
	}
	for _, t := range unanswered {
		t.upload.connectionLost(t, err)
	}
	for _, t := range blocked {
		await.Signal(t.wake)
	}
	s.conn.Close()
}

// join registers a target for the peer's answer. It returns false if the session
// has ended or too many uploads wait for an answer.
func (s *session) join(t *target) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil || len(s.unanswered) >= s.link.r.InFlightMax {
		return false
	}
	s.unanswered[t.upload.id] = t
	return true
}

// leave removes a target, so that later answers for it are ignored.
func (s *session) leave(t *target) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unanswered[t.upload.id] == t {
		delete(s.unanswered, t.upload.id)
	}
}

// queueData queues a data frame and shares b. If the queue of the peer or the
// share of the upload is full, it returns queueFull, and wakes the target when
// bytes were written. An empty queue accepts any frame.
func (s *session) queueData(t *target, b *buffer) queueResult {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return sessionDead
	}
	r := s.link.r
	size := b.memorySize()
	peerFull := s.bytes > 0 && s.bytes+size > r.QueueSize
	shareFull := t.queued > 0 && t.queued+size > r.ShareSize
	if peerFull || shareFull {
		s.wakeAfterWrite(t)
		return queueFull
	}
	t.queued += size
	s.enqueue(item{b: b, to: t})
	return frameQueued
}

// queueControl queues a short frame regardless of the limits.
func (s *session) queueControl(b *buffer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.enqueue(item{b: b})
	}
}

// sendControl queues a frame without data for this peer alone.
func (s *session) sendControl(f frame) {
	b := newControlBuffer(f)
	s.queueControl(b)
	b.free()
}

func (s *session) enqueue(it item) {
	it.b.retain()
	s.bytes += it.b.memorySize()
	s.queue = append(s.queue, it)
	await.Signal(s.queued)
}

// keepsUp reports whether the queue of the peer and the share of the upload are at
// most half full. If not, the target is woken when bytes were written.
func (s *session) keepsUp(t *target) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hasRoom := t.queued <= s.link.r.ShareSize/2 && s.bytes <= s.link.r.QueueSize/2
	if s.err == nil && hasRoom {
		return true
	}
	s.wakeAfterWrite(t)
	return false
}

// wakeAfterWrite wakes the target once, when bytes were written. The caller holds
// mu.
func (s *session) wakeAfterWrite(t *target) {
	if !t.blocked {
		t.blocked = true
		s.blocked = append(s.blocked, t)
	}
}

// hasNoGrace reports whether uploads that do not need this peer leave it out without
// waiting. usedUp says that the calling upload has waited as long as it may (Config.Grace).
// From then until the queue is half empty, no other upload waits either, so that a frozen
// peer does not delay every message.
func (s *session) hasNoGrace(usedUp bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slow = s.slow || usedUp
	return s.slow
}

// takeQueue returns the queue and empties it. The memory of the previous batch is
// used for the new queue.
func (s *session) takeQueue(previous []item) []item {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(previous)
	q := s.queue
	s.queue = previous[:0]
	return q
}

// freeItems frees frames that were written or skipped, and wakes the targets
// that wait for room.
func (s *session) freeItems(items []item) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, it := range items {
		s.bytes -= it.b.memorySize()
		if it.to != nil {
			it.to.queued -= it.b.memorySize()
		}
		it.b.free()
	}
	if s.bytes <= s.link.r.QueueSize/2 {
		s.slow = false
	}
	for _, t := range s.blocked {
		t.blocked = false
		await.Signal(t.wake)
	}
	clear(s.blocked)
	s.blocked = s.blocked[:0]
}

// writeFrames writes the queue until the session ends. It sends a ping when the
// queue was empty for a while.
func (s *session) writeFrames() error {
	ping := time.NewTicker(s.link.r.Silence / 5)
	defer ping.Stop()

	w := batchWriter{s: s, buf: make([]byte, 0, largeSize)}
	var batch []item
	for {
		batch = s.takeQueue(batch)
		if len(batch) > 0 {
			if err := w.writeBatch(batch); err != nil {
				return err
			}
			continue
		}

		select {
		case <-s.queued:
		case <-s.done:
			return s.err
		case <-ping.C:
			if _, err := s.conn.Write(pingFrame); err != nil {
				return fmt.Errorf("write to peer: %w", err)
			}
		}
	}
}

var pingFrame = frame{kind: kindPing}.append(nil)

// directSize is the length from which a frame is written from its own buffer.
// Several shorter frames are copied into one write, because the copy costs less
// than a TLS record and a system call for each.
const directSize = 32 << 10

// batchWriter writes several frames with few system calls.
type batchWriter struct {
	s   *session
	buf []byte
}

// writeBatch writes the frames in order. It frees each item as soon as it is written, so
// that waiting uploads get room, and frees the rest if a write fails.
func (w *batchWriter) writeBatch(batch []item) error {
	written := 0 // number of items
	defer func() {
		for _, it := range batch[written:] {
			it.b.free()
		}
	}()
	flush := func(end int) error { // writes buf, and frees the items before end
		err := w.write(w.buf)
		w.buf = w.buf[:0]
		if err == nil {
			w.s.freeItems(batch[written:end])
			written = end
		}
		return err
	}

	for i, it := range batch {
		if it.to != nil && it.to.skipData.Load() {
			continue
		}
		f := it.b.frame()
		if len(w.buf)+len(f) > cap(w.buf) {
			if err := flush(i); err != nil {
				return err
			}
		}

		// Collect small frames in buf, so that one write sends many of them.
		if len(f) < directSize && len(batch) > 1 {
			w.buf = append(w.buf, f...)
			continue
		}

		// A large frame, or the only one, is written without a copy, after the frames that were collected.
		if err := flush(i); err != nil {
			return err
		}
		if err := w.write(f); err != nil {
			return err
		}
		if err := flush(i + 1); err != nil {
			return err
		}
	}
	return flush(len(batch))
}

func (w *batchWriter) write(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	if err := w.s.link.r.writeCounted(w.s.conn, b); err != nil {
		return fmt.Errorf("write to peer: %w", err)
	}
	return nil
}

// readAnswers passes each answer of the peer to the upload that waits for it.
func (s *session) readAnswers() error {
	for {
		f, err := s.dec.next()
		if err != nil {
			return fmt.Errorf("read from peer: %w", err)
		}
		switch f.kind {
		case kindPing, kindFull:
			s.isFull.Store(f.kind == kindFull)
		case kindAck, kindNack:
			s.mu.Lock()
			t := s.unanswered[f.id]
			delete(s.unanswered, f.id)
			s.mu.Unlock()
			if t != nil {
				t.upload.recordAnswer(t, f)
			}
		default:
			return fmt.Errorf("%w: expected a response, got frame of kind %d", ErrProtocol, f.kind)
		}
	}
}
