package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Upload stores the content of one new message on enough members. It writes to the own disk and sends to the peers of
// its shard while the SMTP client is still sending, so that little is left to wait for at the end. A peer that is slow
// or away is left out, and fetches the content later.
//
// Write, Close and Abort are for one goroutine. Holders may be called by any.
//
// From Begin until the own disk has committed or discarded the content, the upload holds its claim: the exclusive
// right to write this content on this member. A session is the present connection to a peer. The peer answers with
// ACK if it has synced the content, and otherwise with NACK.
type Upload struct {
	r         *Replica
	id        mail.ContentID
	own       Sink
	buf       *buffer       // bytes that were neither written nor sent yet
	err       error         // why Write or Close failed
	finished  bool          // Close or Abort was called
	begun     bool          // the frame BEGIN was sent, so the content cannot go as a single frame PUT
	wake      chan struct{} // signalled when a peer or the own disk has made progress
	graceUsed time.Duration // spent waiting for peers that were not needed

	mu      sync.Mutex
	targets []*target
	content mail.Content
	sealed  bool  // content is set, because the last byte is known
	stored  bool  // the own disk has synced the content
	ownErr  error // why the own disk could not sync it
}

// target is one peer that an upload is sent to.
type target struct {
	upload *Upload
	peer   Peer
	link   *link
	sess   *session      // the connection to the peer; nil until the first frame, or if there was none
	wake   chan struct{} // signalled when something has changed for this target

	hasFrame bool        // the frame that is being offered is queued; for Write only
	skipData atomic.Bool // data that is still queued is not written
	queued   int64       // bytes in the queue of sess; guarded by sess.mu
	blocked  bool        // it is in sess.blocked; guarded by sess.mu

	state     targetState // guarded by upload.mu
	isOverdue bool        // it is streaming, but the upload no longer relies on its answer; guarded by upload.mu
	err       error       // why the peer does not have the content; guarded by upload.mu
}

type targetState byte

const (
	streaming targetState = iota // every frame so far was queued
	confirmed                    // the peer has synced the content; size and checksum match
	leftOut                      // the peer missed a part, which can be sent again
	refused                      // the peer has refused, and would refuse again
	spare                        // the peer is outside of the shard, and was not asked to stand in
)

// Reasons why a peer does not have a content.
var (
	errNotConnected = errors.New("not connected")
	errTooSlow      = errors.New("too slow")
	errBusy         = errors.New("busy")
	errMismatch     = errors.New("size or checksum mismatch")
	errPeerDisk     = errors.New("disk error")
	errNoAnswer     = errors.New("no response")
	errAborted      = errors.New("upload aborted")
)

// Begin starts an upload. It returns ErrFull or ErrExists if the own disk does
// not accept the content.
func (r *Replica) Begin(id mail.ContentID) (*Upload, error) {
	if r.ctx.Err() != nil {
		return nil, ErrClosed
	}
	peers := r.Peers()
	own, err := r.createOwn(id)
	if err != nil {
		return nil, fmt.Errorf("begin content %s: %w", id, err)
	}
	u := &Upload{r: r, id: id, own: own, wake: make(chan struct{}, 1)}
	u.addTargets(peers)
	return u, nil
}

// createOwn claims a content and creates it on the own disk.
func (r *Replica) createOwn(id mail.ContentID) (Sink, error) {
	if _, ok := r.claimContent(id); !ok {
		return nil, ErrExists
	}
	sink, err := r.Disk.Create(id)
	if err != nil {
		r.endClaim(id)
		return nil, err
	}
	return sink, nil
}

func (u *Upload) addTargets(peers []Peer) {
	all := make([]target, len(peers)) // one allocation for all
	for i, p := range peers {
		t := &all[i]
		*t = target{upload: u, peer: p, link: u.r.linkTo(p), wake: u.wake}
		if p.Rank != OwnShard {
			t.state, t.err = spare, errNotConnected
		}
		u.targets = append(u.targets, t)
	}
}

// Write appends to the content. It waits while too few voters keep up, which slows
// the client down, and fails with ErrNoMajority after WriteWait. If Write fails,
// the upload is aborted.
func (u *Upload) Write(p []byte) (int, error) {
	done := 0
	for len(p) > 0 {
		if err := u.checkOpen(); err != nil {
			return done, err
		}

		if u.buf == nil && u.begun {
			u.buf = newLargeBuffer()
		} else if u.buf == nil {
			u.buf = newSmallBuffer()
		}
		n := u.buf.fill(p)
		p = p[n:]
		done += n

		if u.buf.isFull() {
			if err := u.sendBuffer(u.r.ctx); err != nil {
				return done, u.fail(err)
			}
		}
	}
	return done, nil
}

// checkOpen returns an error if the upload has failed or is finished.
func (u *Upload) checkOpen() error {
	if u.finished {
		return errors.Join(u.err, fmt.Errorf("content %s: upload already finished", u.id))
	}
	return u.err
}

func (u *Upload) fail(err error) error {
	u.err = fmt.Errorf("upload content %s: %w", u.id, err)
	u.discard()
	return u.err
}

// Abort discards the content here and at the peers. It does nothing after Close.
func (u *Upload) Abort() {
	if u.finished {
		return
	}
	u.finished = true
	if u.err == nil {
		u.discard()
	}
}

func (u *Upload) discard() {
	if u.buf != nil {
		u.buf.free()
		u.buf = nil
	}
	u.own.Abort()
	u.r.endClaim(u.id)
	for _, t := range u.targets {
		u.leaveOut(t, errAborted)
	}
}

// sendBuffer writes the current buffer to the own disk and offers it to the peers.
func (u *Upload) sendBuffer(ctx context.Context) error {
	b := u.buf
	u.buf = nil
	defer b.free()
	if _, err := u.own.Write(b.payload()); err != nil {
		return fmt.Errorf("write to local disk: %w", err)
	}
	if !u.begun {
		u.begun = true
		u.joinSessions()
		u.sendControl(frame{kind: kindBegin, id: u.id})
	}
	b.seal(frame{kind: kindData, id: u.id})
	return u.offer(ctx, b)
}

// joinSessions chooses the session for each peer of the shard, and for the stand-ins that are
// needed. An upload never changes to a later session, because the peer discards incomplete
// content when a connection ends.
func (u *Upload) joinSessions() {
	for _, t := range u.targets {
		if t.peer.Rank == OwnShard {
			u.joinSession(t)
		}
	}
	u.mu.Lock()
	standIns := u.chooseStandIns()
	for _, t := range standIns {
		t.state, t.err = streaming, nil
	}
	u.mu.Unlock()
	for _, t := range standIns {
		u.joinSession(t)
	}
}

func (u *Upload) joinSession(t *target) {
	t.sess = t.link.session()
	if t.sess == nil || !t.sess.join(t) {
		u.leaveOut(t, errNotConnected)
	}
}

// sendControl queues a short frame for every peer that still takes part.
func (u *Upload) sendControl(f frame) {
	b := newControlBuffer(f)
	defer b.free()
	for _, t := range u.targets {
		if u.stateOf(t) == streaming {
			t.sess.queueControl(b)
		}
	}
}

func (u *Upload) stateOf(t *target) targetState {
	u.mu.Lock()
	defer u.mu.Unlock()
	return t.state
}

// leaveOut continues the upload without a peer, and sends ABORT to it.
func (u *Upload) leaveOut(t *target, reason error) {
	u.mu.Lock()
	if t.state != streaming {
		u.mu.Unlock()
		return
	}
	t.state, t.err = leftOut, reason
	u.mu.Unlock()
	if reason != errAborted {
		u.r.count.leftOut.Add(1)
	}
	t.skipData.Store(true)
	if t.sess != nil {
		t.sess.leave(t)
		t.sess.sendControl(frame{kind: kindAbort, id: u.id})
	}
}

// connectionLost records that the session of a target has ended.
func (u *Upload) connectionLost(t *target, reason error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if t.state == streaming {
		t.state, t.err = leftOut, fmt.Errorf("connection lost: %w", reason)
		u.r.count.leftOut.Add(1)
	}
	t.skipData.Store(true)
	await.Signal(t.wake)
	await.Signal(u.wake)
}

// recordAnswer records the ACK or NACK of a peer. An ACK only counts if its size
// and checksum are those of this upload.
func (u *Upload) recordAnswer(t *target, f frame) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if t.state == streaming {
		matches := u.sealed && f.size == u.content.Size && f.sum == u.content.Sum
		switch {
		case f.kind == kindAck && matches:
			t.state = confirmed
		case f.kind == kindAck:
			t.state, t.err = refused, errMismatch
		default:
			t.state, t.err = stateAfterNack(f.reason)
			u.r.count.leftOut.Add(1)
		}
	}
	t.skipData.Store(true) // the peer ignores data after its answer
	await.Signal(t.wake)
	await.Signal(u.wake)
}

func stateAfterNack(reason byte) (targetState, error) {
	switch reason {
	case reasonBusy:
		return leftOut, errBusy
	case reasonFull:
		return refused, ErrFull
	case reasonMismatch:
		return refused, errMismatch
	}
	return refused, errPeerDisk
}

// Holders returns the members that have synced the whole content, this member
// first. It includes members that confirmed after Close has returned.
func (u *Upload) Holders() []mail.MemberID {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.holdersLocked()
}

func (u *Upload) holdersLocked() []mail.MemberID {
	h := make([]mail.MemberID, 0, 1+len(u.targets))
	if u.stored {
		h = append(h, u.r.Self)
	}
	for _, t := range u.targets {
		if t.state == confirmed {
			h = append(h, t.peer.ID)
		}
	}
	return h
}
