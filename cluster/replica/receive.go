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

// This file is the receiving side of uploads: it stores the content of messages that other members are accepting. The sender
// acknowledges a message to its SMTP client on the strength of our ACK. So an ACK is sent only when the whole content is synced
// and its size and checksum match. Anything else is answered with a NACK, or dropped when the connection ends.
//
// A small content arrives as one frame PUT. A larger one arrives as BEGIN, DATA frames and END, and is an "open
// upload" in between. It is written to a Sink of the own disk, under a claim: the exclusive right to write this
// content. If the content is stored here already, there is no Sink: the bytes are ignored, and the stored content is
// confirmed.

// Serve accepts connections from peers, receives their uploads, and answers their
// pulls (requests for content that they lack). It returns when l or the Replica is closed.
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
		default: // a temporary error, for example too many open files
			r.log.Warn("cannot accept a content connection, will retry", "error", err)
			await.Sleep(r.ctx, 100*time.Millisecond)
		}
	}
}

// startConn serves a connection in a goroutine, or closes it if there are too
// many.
func (r *Replica) startConn(c net.Conn) {
	if !r.conns.TryAcquire(1) {
		r.log.Warn("too many content connections, rejecting new connection", "limit", r.ConnectsMax)
		c.Close()
		return
	}
	started := r.startTask(func() {
		defer r.conns.Release(1)
		stop := context.AfterFunc(r.ctx, func() { c.Close() })
		defer stop()
		defer c.Close()
		if err := r.serveConn(c); err != nil && r.ctx.Err() == nil {
			r.log.Info("content connection closed", "remote", c.RemoteAddr(), "error", err)
		}
	})
	if !started {
		c.Close()
		r.conns.Release(1)
	}
}

// serveConn answers the hello of a peer and serves the connection in the role that
// the peer has chosen.
func (r *Replica) serveConn(raw net.Conn) error {
	conn := &idleTimeoutConn{Conn: raw, read: r.Silence, write: r.Silence}
	dec := newDecoder(conn, frameMax)
	h, err := dec.hello()
	if err != nil {
		return fmt.Errorf("read hello: %w", err)
	}

	// The answer comes before the checks, so that the peer can log the difference.
	answer := hello{version: version, role: h.role, from: r.Self, to: h.from}
	if _, err := conn.Write(answer.frame().append(nil)); err != nil {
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
		conn.read = 2 * idlePeriods * r.Silence // the peer keeps the connection for its next pull
		return r.servePulls(conn, dec)
	}
	return fmt.Errorf("%w: unknown role %d", ErrProtocol, h.role)
}

// receiver receives the uploads of one connection. It writes to the disk while it
// reads, so a slow disk slows down only this connection.
type receiver struct {
	r    *Replica
	conn net.Conn
	from mail.MemberID

	open       map[mail.ContentID]*openUpload
	dataFrames int // received so far

	commits   chan struct{} // one element per commit that waits for the disk
	busySince atomic.Int64  // Unix time in ns when the current frame arrived; 0 between frames

	mu      sync.Mutex
	answers []byte        // these bytes are not written to the peer yet
	queued  chan struct{} // signalled when there are answers
}

// openUpload is an upload of which the end was not received yet.
type openUpload struct {
	sink     Sink // nil if the content exists here already
	lastData int  // receiver.dataFrames had this value at the last data of the upload
}

func (r *Replica) receiveUploads(conn net.Conn, dec *decoder, from mail.MemberID) error {
	rc := &receiver{
		r:       r,
		conn:    conn,
		from:    from,
		open:    map[mail.ContentID]*openUpload{},
		commits: make(chan struct{}, r.CommitsMax),
		queued:  make(chan struct{}, 1),
	}

	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		rc.writeAnswers(done)
		conn.Close()
	})

	err := rc.readFrames(dec)
	for id, u := range rc.open {
		rc.dropUpload(id, u.sink)
	}

	close(done)
	conn.Close()
	writer.Wait()
	return err
}

func (rc *receiver) readFrames(dec *decoder) error {
	for {
		f, err := dec.next()
		if err != nil {
			return fmt.Errorf("read from %s: %w", rc.from, err)
		}
		rc.r.count.received.Add(int64(dec.used))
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

// handleFrame handles one frame of an upload. It ignores DATA, END and ABORT for
// uploads that are not open: the peer may have sent them before it received the
// NACK.
func (rc *receiver) handleFrame(f frame) error {
	u, isOpen := rc.open[f.id]
	if isOpen && (f.kind == kindBegin || f.kind == kindPut) {
		return fmt.Errorf("%w: upload of content %s is already in progress", ErrProtocol, f.id)
	}

	switch f.kind {
	case kindBegin:
		if !rc.makeRoom() {
			rc.sendNack(f.id, reasonBusy)
		} else if sink, ok := rc.beginUpload(f.id); ok {
			rc.open[f.id] = &openUpload{sink: sink, lastData: rc.dataFrames}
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
		u.lastData = rc.dataFrames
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
			rc.dropUpload(f.id, u.sink)
		}
	default:
		return fmt.Errorf("%w: frame of kind %d in an upload", ErrProtocol, f.kind)
	}
	return nil
}

// makeRoom makes room for one more open upload. If there are too many, it drops the
// one of this connection that has received no data for the longest time. So clients
// that send large messages slowly cannot block the mail of others. The peer sends a
// dropped content again when it is complete. makeRoom returns false if this
// connection has no open upload.
func (rc *receiver) makeRoom() bool {
	if rc.r.canOpenUpload(len(rc.open)) {
		return true
	}
	var idlest mail.ContentID
	for id, u := range rc.open {
		if i := rc.open[idlest]; i == nil || u.lastData < i.lastData {
			idlest = id
		}
	}
	u := rc.open[idlest]
	if u == nil {
		return false
	}
	delete(rc.open, idlest)
	rc.dropUpload(idlest, u.sink)
	rc.sendNack(idlest, reasonBusy)
	return true
}

// beginUpload creates a content on the own disk. The Sink is nil if the content
// exists already. If beginUpload returns false, it has sent a NACK. It claims the content first, so
// that a content that Stat finds is not in the middle of a commit, and can be confirmed.
func (rc *receiver) beginUpload(id mail.ContentID) (Sink, bool) {
	rc.r.openUploads.Add(1)
	if _, ok := rc.r.claimContent(id); !ok {
		rc.r.openUploads.Add(-1)
		rc.sendNack(id, reasonBusy)
		return nil, false
	}

	if _, ok := rc.r.Disk.Stat(id); ok {
		rc.r.endClaim(id)
		return nil, true
	}

	sink, err := rc.r.Disk.Create(id)
	if err == nil {
		return sink, true
	}

	rc.r.endClaim(id)
	rc.r.openUploads.Add(-1)
	rc.r.log.Warn("cannot store content from a peer", "content", id, "peer", rc.from, "error", err)
	rc.sendNack(id, nackReason(err))
	return nil, false
}

func nackReason(err error) byte {
	switch {
	case errors.Is(err, ErrFull):
		return reasonFull
	case errors.Is(err, ErrExists): // Stat did not find it, so it is being written
		return reasonBusy
	case errors.Is(err, ErrNotFound):
		return reasonNotFound
	case errors.Is(err, ErrDamaged):
		return reasonDamaged
	}
	return reasonError
}

// writeData writes to a Sink. If that fails, it drops the upload, sends a NACK, and
// returns false.
func (rc *receiver) writeData(id mail.ContentID, sink Sink, p []byte) bool {
	if sink == nil {
		return true
	}
	if _, err := sink.Write(p); err != nil {
		rc.r.log.Error("cannot write content from a peer", "content", id, "peer", rc.from, "error", err)
		rc.dropUpload(id, sink)
		rc.sendNack(id, nackReason(err))
		return false
	}
	return true
}

func (rc *receiver) dropUpload(id mail.ContentID, sink Sink) {
	rc.r.openUploads.Add(-1)
	if sink != nil {
		sink.Abort()
		rc.r.endClaim(id)
	}
}

// endUpload compares the received content with the last frame, and commits it. It
// sends the ACK only when the content is synced.
func (rc *receiver) endUpload(last frame, sink Sink) {
	if sink == nil { // the content was here before
		rc.r.openUploads.Add(-1)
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
		rc.dropUpload(last.id, sink)
		rc.sendNack(last.id, reasonMismatch)
		return
	}

	// A place in rc.commits limits the commits of this connection that run at once.
	rc.commits <- struct{}{}
	sink.Commit(last.notAfter, func(err error) {
		rc.r.openUploads.Add(-1)
		rc.r.endClaim(c.ID)
		if err != nil {
			rc.sendNack(c.ID, nackReason(err))
		} else {
			rc.sendAck(c)
		}
		<-rc.commits
	})
}

// canOpenUpload reports whether a connection with n open uploads may begin another
// one. It is not asked for a PUT, which does not stay open.
// One connection may have half of OpenMax, so that one peer cannot lock out the others.
func (r *Replica) canOpenUpload(n int) bool {
	return int(r.openUploads.Load()) < r.OpenMax && n < (r.OpenMax+1)/2
}

func (rc *receiver) sendAck(c mail.Content) {
	rc.queueAnswer(frame{kind: kindAck, id: c.ID, size: c.Size, sum: c.Sum})
}

func (rc *receiver) sendNack(id mail.ContentID, reason byte) {
	rc.queueAnswer(frame{kind: kindNack, id: id, reason: reason})
}

// queueAnswer never blocks, because the disk calls it when a commit has ended.
func (rc *receiver) queueAnswer(f frame) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.answers = f.append(rc.answers)
	await.Signal(rc.queued)
}

// writeAnswers writes all queued answers in one call, and a ping when there were
// none for a while. It sends no ping while the disk blocks the reader, so that the
// peer treats this member as unreachable.
func (rc *receiver) writeAnswers(done <-chan struct{}) {
	pingInterval := rc.r.Silence / 5
	ping := time.NewTicker(pingInterval)
	defer ping.Stop()
	var spare []byte

	for {
		rc.mu.Lock()
		b := rc.answers
		rc.answers = spare[:0]
		rc.mu.Unlock()
		spare = b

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
			if rc.r.IsFull() {
				ping.kind = kindFull
			}
			if _, err := rc.conn.Write(ping.append(nil)); err != nil {
				return
			}
		}
	}
}
