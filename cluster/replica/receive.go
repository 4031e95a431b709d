package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file implements the receiving side of uploads. The sender relies on our
// ACK when it accepts a message from its SMTP client, so we only send one after
// the entire content is synced and its size and checksum match. Any other
// upload gets a NACK, or is discarded when the connection closes.
//
// Small content arrives as a single PUT frame. Larger content arrives as BEGIN,
// DATA frames and END, and the upload is "open" between BEGIN and END. Either
// way, we write it to a Sink while holding the claim, an exclusive lock on
// writing that content to our disk. If we already have the content, the Sink is
// nil: we ignore the incoming data and acknowledge the stored copy if it
// matches.

// Serve accepts connections from peers on l, and handles their uploads and pull
// requests. It blocks until l or the Replica is closed.
func (r *Replica) Serve(l net.Listener) {
	stop := context.AfterFunc(r.ctx, func() { l.Close() })
	defer stop()
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
			r.startConn(c)
		case r.ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return
		default: // assume it's temporary, such as running out of file descriptors
			r.log.Warn("cannot accept a content connection, will retry", "error", err)
			await.Sleep(r.ctx, 100*time.Millisecond)
		}
	}
}

// startConn serves c in a new goroutine, or closes it if we're at the connection limit.
func (r *Replica) startConn(c net.Conn) {
	if !r.connSlots.TryAcquire(1) {
		r.log.Warn("too many content connections, rejecting new connection", "limit", r.MaxConns)
		c.Close()
		return
	}
	started := r.tryStartTask(func() {
		defer r.connSlots.Release(1)
		stop := context.AfterFunc(r.ctx, func() { c.Close() })
		defer stop()
		defer c.Close()
		if err := r.serveConn(c); err != nil && r.ctx.Err() == nil {
			r.log.Info("content connection closed", "remote", c.RemoteAddr(), "error", err)
		}
	})
	if !started {
		c.Close()
		r.connSlots.Release(1)
	}
}

// serveConn exchanges hellos with a peer, then serves uploads or pulls,
// depending on the role it requested.
func (r *Replica) serveConn(raw net.Conn) error {
	conn := &idleTimeoutConn{Conn: raw, readTimeout: r.IdleTimeout, writeTimeout: r.IdleTimeout}
	dec := newDecoder(conn, maxFrame)
	h, err := dec.readHello()
	if err != nil {
		return fmt.Errorf("read hello: %w", err)
	}

	// Respond before validating, so that the peer can log any mismatch too.
	resp := hello{version: version, role: h.role, from: r.Self, to: h.from}
	if _, err := conn.Write(resp.frame().append(nil)); err != nil {
		return fmt.Errorf("write hello: %w", err)
	}

	switch {
	case h.version != version:
		return fmt.Errorf("%w: peer has version %d, this member has %d", ErrProtocol, h.version, version)
	case h.to != r.Self:
		return fmt.Errorf("%w: peer expected member %s here", ErrProtocol, h.to)
	case !r.matchesCertificate(raw, h.from):
		return fmt.Errorf("%w: peer certificate does not belong to member %s", ErrProtocol, h.from)
	case h.role == roleUpload:
		return r.receiveUploads(conn, dec, h.from)
	case h.role == rolePull:
		conn.readTimeout = 2 * pullIdleFactor * r.IdleTimeout // twice as long as the peer keeps an unused pull connection
		return r.servePulls(conn, dec)
	}
	return fmt.Errorf("%w: unknown role %d", ErrProtocol, h.role)
}

// receiver handles the uploads on one connection. It writes to disk from the
// read loop, so a slow disk applies backpressure to this connection only.
type receiver struct {
	r    *Replica
	conn net.Conn
	from mail.MemberID

	open       map[mail.ContentID]*openUpload
	dataFrames int // DATA frames received so far; a logical clock for finding the least recently active upload

	commits   chan struct{} // semaphore for commits waiting on the disk
	busySince atomic.Int64  // when we started handling the current frame, in Unix nanoseconds; 0 between frames

	mu        sync.Mutex
	responses []byte        // encoded ACKs and NACKs waiting to be written
	queued    chan struct{} // signaled when a response is queued
}

// openUpload is an incoming upload that's still waiting for its END frame.
type openUpload struct {
	sink       Sink // nil if we already have the content
	lastActive int  // value of receiver.dataFrames when this upload was last active
}

// receiveUploads handles a peer's uploads until the connection fails, then
// discards any that are still open.
func (r *Replica) receiveUploads(conn net.Conn, dec *decoder, from mail.MemberID) error {
	rc := &receiver{
		r:       r,
		conn:    conn,
		from:    from,
		open:    map[mail.ContentID]*openUpload{},
		commits: make(chan struct{}, r.MaxCommits),
		queued:  make(chan struct{}, 1),
	}

	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		rc.writeResponses(done)
		conn.Close()
	})

	err := rc.readFrames(dec)
	for id, u := range rc.open {
		rc.abortUpload(id, u.sink)
	}

	close(done)
	conn.Close()
	writer.Wait()
	return err
}

// readFrames is the read loop. It runs until the connection fails or the peer
// violates the protocol.
func (rc *receiver) readFrames(dec *decoder) error {
	for {
		f, err := dec.next()
		if err != nil {
			return fmt.Errorf("read from %s: %w", rc.from, err)
		}
		rc.r.count.received.Add(int64(dec.lastFrameSize))
		if f.kind == kindPing {
			continue
		}
		rc.busySince.Store(time.Now().UnixNano())
		err = rc.handleFrame(f)
		rc.busySince.Store(0)
		if err != nil {
			return err
		}
	}
}

// handleFrame processes one frame. It ignores DATA, END and ABORT for uploads
// that aren't open, because the peer may have sent them before it saw our NACK.
func (rc *receiver) handleFrame(f frame) error {
	u, isOpen := rc.open[f.id]
	if isOpen && (f.kind == kindBegin || f.kind == kindPut) {
		return fmt.Errorf("%w: upload of content %s is already in progress", ErrProtocol, f.id)
	}

	switch f.kind {
	case kindBegin:
		if !rc.ensureUploadSlot() {
			rc.sendNack(f.id, reasonBusy)
		} else if sink, ok := rc.beginUpload(f.id); ok {
			rc.open[f.id] = &openUpload{sink: sink, lastActive: rc.dataFrames}
		}
	case kindPut:
		sink, ok := rc.beginUpload(f.id)
		if ok && rc.writeData(f.id, sink, f.data) {
			rc.endUpload(f, sink)
		}
	case kindData:
		if !isOpen {
			break
		}
		rc.dataFrames++
		u.lastActive = rc.dataFrames
		if !rc.writeData(f.id, u.sink, f.data) {
			delete(rc.open, f.id)
		}
	case kindEnd:
		if isOpen {
			delete(rc.open, f.id)
			rc.endUpload(f, u.sink)
		}
	case kindAbort:
		if isOpen {
			delete(rc.open, f.id)
			rc.abortUpload(f.id, u.sink)
		}
	default:
		return fmt.Errorf("%w: frame of kind %d in an upload", ErrProtocol, f.kind)
	}
	return nil
}

// ensureUploadSlot reports whether another upload can be opened. At the limit,
// it evicts this connection's least recently active upload, so that clients
// trickling in large messages can't block everyone else's mail. The sender can
// resend the evicted content once it's complete. The result is false only if
// this connection has nothing to evict.
func (rc *receiver) ensureUploadSlot() bool {
	if rc.r.canOpenUpload(len(rc.open)) {
		return true
	}
	var idlest mail.ContentID
	for id, u := range rc.open {
		if oldest := rc.open[idlest]; oldest == nil || u.lastActive < oldest.lastActive {
			idlest = id
		}
	}
	u := rc.open[idlest]
	if u == nil {
		return false
	}
	delete(rc.open, idlest)
	rc.abortUpload(idlest, u.sink)
	rc.sendNack(idlest, reasonBusy)
	return true
}

// beginUpload claims the content and creates it on the local disk. It returns a
// nil Sink if we already have the content. On failure, it sends a NACK and
// returns false. It doesn't wait for a claim that another upload or a pull
// holds, because the sender can retry after a busy NACK.
//
// The claim must be taken before calling Stat. Otherwise we might acknowledge
// content that another writer has yet to sync. On success, the upload counts
// toward Replica.incomingUploads until it's aborted, rejected or acknowledged.
func (rc *receiver) beginUpload(id mail.ContentID) (Sink, bool) {
	rc.r.incomingUploads.Add(1)
	if _, ok := rc.r.claimContent(id); !ok {
		rc.r.incomingUploads.Add(-1)
		rc.sendNack(id, reasonBusy)
		return nil, false
	}

	if _, ok := rc.r.Disk.Stat(id); ok {
		rc.r.releaseClaim(id)
		return nil, true
	}

	sink, err := rc.r.Disk.Create(id)
	if err == nil {
		return sink, true
	}

	rc.r.releaseClaim(id)
	rc.r.incomingUploads.Add(-1)
	rc.r.log.Warn("cannot store content from a peer", "content", id, "peer", rc.from, "error", err)
	rc.sendNack(id, nackReason(err))
	return nil, false
}

// nackReason returns the NACK reason code for an error from the local disk.
// It's also used for pulls, which can fail with ErrNotFound or ErrDamaged.
func nackReason(err error) byte {
	switch {
	case errors.Is(err, ErrFull):
		return reasonFull
	case errors.Is(err, ErrExists): // another write of this content is in progress
		return reasonBusy
	case errors.Is(err, ErrNotFound):
		return reasonNotFound
	case errors.Is(err, ErrDamaged):
		return reasonDamaged
	}
	return reasonError
}

// writeData writes p to sink, unless sink is nil. On failure, it aborts the
// upload, sends a NACK and returns false.
func (rc *receiver) writeData(id mail.ContentID, sink Sink, p []byte) bool {
	if sink == nil {
		return true
	}
	if _, err := sink.Write(p); err != nil {
		rc.r.log.Error("cannot write content from a peer", "content", id, "peer", rc.from, "error", err)
		rc.abortUpload(id, sink)
		rc.sendNack(id, nackReason(err))
		return false
	}
	return true
}

// abortUpload undoes beginUpload. If sink is nil, there's no data to discard
// and the claim has already been released.
func (rc *receiver) abortUpload(id mail.ContentID, sink Sink) {
	rc.r.incomingUploads.Add(-1)
	if sink != nil {
		sink.Abort()
		rc.r.releaseClaim(id)
	}
}

// endUpload verifies the received content against the size and checksum in the
// final frame, and starts the commit without waiting for it. The commit's
// callback sends the ACK once the content is synced.
func (rc *receiver) endUpload(last frame, sink Sink) {
	if sink == nil { // we already had the content
		rc.r.incomingUploads.Add(-1)
		c, ok := rc.r.Disk.Stat(last.id)
		if ok && c.Size == last.size && c.Sum == last.sum {
			rc.sendAck(c)
			return
		}
		rc.sendNack(last.id, reasonMismatch)
		return
	}

	c := mail.Content{ID: last.id, Size: sink.Size(), Sum: sink.Sum()}
	if c.Size != last.size || c.Sum != last.sum {
		rc.r.log.Error("size or checksum mismatch in content from a peer", "content", last.id, "peer", rc.from)
		rc.abortUpload(last.id, sink)
		rc.sendNack(last.id, reasonMismatch)
		return
	}

	// Block if this connection already has MaxCommits commits in progress.
	rc.commits <- struct{}{}
	sink.Commit(last.notAfter, func(err error) {
		rc.r.incomingUploads.Add(-1)
		rc.r.releaseClaim(c.ID)
		if err != nil {
			rc.sendNack(c.ID, nackReason(err))
		} else {
			rc.sendAck(c)
		}
		<-rc.commits
	})
}

// canOpenUpload reports whether a connection with n open uploads may open
// another. Incoming uploads on all connections, including those being
// committed, are limited to MaxOpenUploads. One connection may only have half
// that many open, so that one peer can't lock out the rest. A PUT doesn't stay
// open, so it skips this check.
func (r *Replica) canOpenUpload(n int) bool {
	return int(r.incomingUploads.Load()) < r.MaxOpenUploads && n < (r.MaxOpenUploads+1)/2
}

func (rc *receiver) sendAck(c mail.Content) {
	rc.queueResponse(frame{kind: kindAck, id: c.ID, size: c.Size, sum: c.Sum})
}

func (rc *receiver) sendNack(id mail.ContentID, reason byte) {
	rc.queueResponse(frame{kind: kindNack, id: id, reason: reason})
}

// queueResponse queues f for writeResponses. It must not block, because it's
// called from commit callbacks.
func (rc *receiver) queueResponse(f frame) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.responses = f.append(rc.responses)
	await.Signal(rc.queued)
}

// writeResponses writes queued responses in batches until done is closed or a
// write fails.
//
// Between batches, it sends pings so that the peer's idle timeout doesn't
// expire. If our disk is full, it sends FULL frames in their place. It sends
// neither once the read loop has been stuck on one frame for two ping
// intervals. That suggests a hung disk, so we want the peer to time out and
// treat this member as unreachable.
func (rc *receiver) writeResponses(done <-chan struct{}) {
	pingInterval := rc.r.IdleTimeout / 5
	ping := time.NewTicker(pingInterval)
	defer ping.Stop()
	var previous []byte

	for {
		rc.mu.Lock()
		b := rc.responses
		// Swap two buffers, so that new responses can be queued while we write b.
		rc.responses = previous[:0]
		rc.mu.Unlock()
		previous = b

		if len(b) > 0 {
			if _, err := rc.conn.Write(b); err != nil {
				return
			}
			continue
		}

		select {
		case <-done:
			return
		case <-rc.queued:
		case now := <-ping.C:
			since := rc.busySince.Load()
			if since != 0 && now.UnixNano()-since > int64(2*pingInterval) {
				continue
			}
			ping := frame{kind: kindPing}
			if rc.r.IsDiskFull() {
				ping.kind = kindFull
			}
			if _, err := rc.conn.Write(ping.append(nil)); err != nil {
				return
			}
		}
	}
}
