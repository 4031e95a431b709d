package replica

import (
	"context"
	"time"

	"mailraft/internal/mail"
)

// This file decides how fast an upload goes. A message needs only a majority of its shard, so one
// slow peer must not slow down all mail. But a peer that is left out must fetch the content later,
// so an upload waits a short time even for a peer that it does not need: its grace (Config.Grace).
//
// Config.Need is how many voters must have the content, and Config.Enough is a further condition for which ones. Each
// peer is a "target" of the upload. It is streaming while it has got every frame, left out after it has missed one,
// and refused if it has answered that it will not store the content. A stand-in is spare until it is needed.

// offer queues a complete frame for every peer that takes part. A peer without room
// in its queue is handled as follows:
//
//   - If the peer is needed, offer waits for it. It is needed unless there are
//     enough other voters, by Need and Enough, whose queues are at most half full.
//   - If the peer is not needed, offer waits for it only during the rest of the
//     upload's grace, and then leaves it out. Without the grace, the slower of two
//     almost equal peers would be left out of every large upload.
//   - If an upload has used up its grace for a peer, no upload gives that peer any
//     grace until its queue is half empty.
//
// If too few voters take part, but enough are connected, the upload continues,
// because Close can send them the whole content again. If too few are connected,
// offer waits for connections, except for the last frame, after which Close waits.
//
// offer returns a *NoMajority if it waited longer than WriteWait, if too many
// voters have refused, or if ctx ends.
func (u *Upload) offer(ctx context.Context, b *buffer) error {
	for _, t := range u.targets {
		t.hasFrame = false
	}
	next := u.queueForAll(b)
	if next == proceed {
		return nil
	}

	u.r.count.waits.Add(1)
	begun := time.Now()
	for ; next != proceed; next = u.queueForAll(b) {
		waitBegun := time.Now()
		wait := u.r.WriteWait - waitBegun.Sub(begun)
		if wait <= 0 {
			return u.noMajority(context.DeadlineExceeded)
		}
		switch next {
		case giveUp:
			return u.noMajority(errRefused)
		case waitSlowPeer:
			wait = min(wait, u.r.Grace-u.graceUsed)
		case waitConnection: // a new connection does not wake the upload
			wait = min(wait, 50*time.Millisecond)
		}

		select {
		case <-u.wake:
		case <-time.After(wait):
		case <-ctx.Done():
			return u.noMajority(context.Cause(ctx))
		case <-u.r.ctx.Done():
			return u.noMajority(ErrClosed)
		}
		if next == waitSlowPeer {
			u.graceUsed += time.Since(waitBegun)
		}
	}
	return nil
}

// nextStep is what an upload does after a frame was offered to all peers.
type nextStep byte

const (
	proceed        nextStep = iota
	waitNeededPeer          // a peer that is needed has no room
	waitSlowPeer            // a peer that is not needed has no room, and there is grace left
	waitConnection          // too few voters are connected
	giveUp                  // too many voters have refused
)

// queueForAll queues a frame for every peer that has room and does not have the
// frame yet. It returns the next step of the upload: to continue, or to wait.
func (u *Upload) queueForAll(b *buffer) nextStep {
	voters := 1    // including this member
	reachable := 1 // voters that got the frame or can get the content again, including this member
	blocked := 0   // peers without room for the frame
	refusals := 0  // voters that will never take the content
	keepingUp := append(make([]mail.MemberID, 0, 8), u.r.Self)

	for _, t := range u.targets {
		if t.peer.Voter {
			voters++
		}
		u.queueFor(t, b)
		state := u.stateOf(t)
		switch {
		case state == streaming && !t.hasFrame:
			blocked++
		case !t.peer.Voter:
		case state == streaming:
			reachable++
			if t.sess.keepsUp(t) {
				keepingUp = append(keepingUp, t.peer.ID)
			}
		case state == refused:
			refusals++
		case t.link.session() != nil: // it is left out or spare
			reachable++
		}
	}

	need := u.r.Need(voters)
	switch {
	// u.finished means that this is the last frame. Close then waits for missing voters itself.
	case blocked == 0 && (reachable >= need || u.finished):
		return proceed
	case voters-refusals < need:
		return giveUp
	case blocked == 0:
		return waitConnection
	case len(keepingUp) < need || !u.r.Enough(keepingUp):
		return waitNeededPeer
	}
	return u.leaveOutSlowPeers()
}

// leaveOutSlowPeers leaves out the peers without room, except those that the
// upload still waits for.
func (u *Upload) leaveOutSlowPeers() nextStep {
	next := proceed
	for _, t := range u.targets {
		if t.hasFrame || u.stateOf(t) != streaming {
			continue
		}
		usedUp := u.graceUsed >= u.r.Grace
		if !t.sess.hasNoGrace(usedUp) {
			next = waitSlowPeer
			continue
		}
		u.leaveOut(t, errTooSlow)
	}
	return next
}

func (u *Upload) queueFor(t *target, b *buffer) {
	if t.hasFrame || u.stateOf(t) != streaming {
		return
	}
	switch t.sess.queueData(t, b) {
	case frameQueued:
		t.hasFrame = true
	case sessionDead:
		u.leaveOut(t, errNotConnected)
	}
}
