package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"mailraft/internal/await"
)

// resends keeps a short interruption of a connection from making a message fail. If an upload
// cannot reach a majority without voters that have missed a part of it, resends sends them the
// whole content again, from the own disk. Since this is rare, each voter gets a goroutine.
//
// The zero value is ready, and costs nothing until start is called.
//
// Each peer is a target of the upload. A target is "streaming" while it has got every frame, and "left out" after it
// has missed one. A session is one connection to the peer.
type resends struct {
	u    *Upload
	ctx  context.Context
	stop context.CancelFunc

	running map[int]bool // by index in u.targets; guarded by u.mu
}

// ResendTime returns the time that Close needs for a content of this size, in addition to that for a small content. If a
// peer fails during an upload, its stand-in gets the whole content after the last byte, perhaps over a slow link.
func ResendTime(size int64) time.Duration {
	const slowLinkRate = 1 << 20 // bytes per second that a member must at least receive
	return time.Duration(size/slowLinkRate) * time.Second
}

// start begins to send to every voter that was left out, and to the stand-ins that are needed,
// unless that is running already. It is called again after every change.
func (rs *resends) start(ctx context.Context, u *Upload) {
	if rs.u == nil {
		rs.u, rs.running = u, map[int]bool{}
		rs.ctx, rs.stop = context.WithCancel(ctx)
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	standIns := u.chooseStandIns()
	for i, t := range u.targets {
		isWanted := t.peer.Voter && t.state == leftOut || slices.Contains(standIns, t)
		if isWanted && !rs.running[i] {
			rs.running[i] = u.r.startTask(func() { rs.run(i) })
		}
	}
}

func (rs *resends) stopAll() {
	if rs.u != nil {
		rs.stop()
	}
}

// run makes one attempt for the i-th target, and wakes the upload, which may start another.
func (rs *resends) run(i int) {
	ctx, cancel := context.WithCancel(rs.ctx)
	defer cancel()
	defer context.AfterFunc(rs.u.r.ctx, cancel)()
	if err := rs.u.resend(ctx, i); err != nil {
		rs.u.r.log.Debug("cannot resend content", "content", rs.u.id, "error", err)
		await.Sleep(ctx, 100*time.Millisecond) // the peer is probably still busy with an earlier attempt
	}
	rs.u.mu.Lock()
	delete(rs.running, i)
	rs.u.mu.Unlock()
	await.Signal(rs.u.wake)
}

// resend replaces the i-th target by a new one that uses the current session, and
// sends the whole content to it. It returns before the peer has answered.
func (u *Upload) resend(ctx context.Context, i int) error {
	u.mu.Lock()
	old := u.targets[i]
	u.mu.Unlock()
	sess, err := old.link.waitSession(ctx)
	if err != nil {
		return err
	}

	src, err := u.r.Disk.Open(u.id)
	if err != nil {
		return fmt.Errorf("open local content: %w", err)
	}
	defer src.Close()

	t := &target{upload: u, peer: old.peer, link: old.link, sess: sess, wake: make(chan struct{}, 1)}
	u.mu.Lock()
	u.targets[i] = t
	u.mu.Unlock()
	if !sess.join(t) {
		u.leaveOut(t, errNotConnected)
		return errNotConnected
	}

	u.r.count.resends.Add(1)
	if err := u.sendStored(ctx, t, src); err != nil {
		u.leaveOut(t, err)
		return err
	}
	return nil
}

// sendStored queues the frames of a stored content, as fast as the peer accepts
// them. It returns nil early if the peer has answered or the connection was lost.
func (u *Upload) sendStored(ctx context.Context, t *target, src io.Reader) error {
	t.sess.sendControl(frame{kind: kindBegin, id: u.id})
	for u.stateOf(t) == streaming {
		b := newLargeBuffer()
		n, err := b.readFrom(src)
		if n > 0 {
			b.seal(frame{kind: kindData, id: u.id})
			if err := u.waitAndQueue(ctx, t, b); err != nil {
				b.free()
				return err
			}
		}
		b.free()

		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			c := u.content
			t.sess.sendControl(frame{kind: kindEnd, id: u.id, size: c.Size, sum: c.Sum, notAfter: c.NotAfter})
			return nil
		case err != nil:
			return fmt.Errorf("read local content: %w", err)
		}
	}
	return nil
}

// waitAndQueue queues a data frame as soon as there is room. It returns nil
// without queueing it if the target is no longer streaming.
func (u *Upload) waitAndQueue(ctx context.Context, t *target, b *buffer) error {
	for u.stateOf(t) == streaming {
		switch t.sess.queueData(t, b) {
		case frameQueued:
			return nil
		case sessionDead:
			return errNotConnected
		}
		select {
		case <-t.wake:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
