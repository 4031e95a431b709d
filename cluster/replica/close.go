package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// This file finishes an upload and decides whether the content is durable
// enough for the message to be accepted. A member that has synced the entire
// content is called a holder. This member must always be one, and Config
// supplies the remaining rules:
//
//   - MinHolders is the number of voters that must be holders, normally a
//     majority of the shard and at least two.
//   - Acceptable constrains who they are. For example, one of them must be able
//     to take over the message.
//   - Preferred is a best-effort goal, such as having a holder at another site.
//     We wait at most StragglerWait for it.
//
// See targetState for the states that a peer can be in during an upload.

// ErrNoMajority indicates that too few voters have stored an upload. Use
// errors.As with *NoMajority for the details.
var ErrNoMajority = errors.New("too few voters have the content")

var errRejected = errors.New("too many voters rejected the content")

// NoMajority is the error returned when too few voters confirm an upload. It
// wraps both ErrNoMajority and Cause.
//
// The content may remain on the holders' disks. Unless a log entry refers to
// it, it's deleted after the notAfter time passed to Upload.Close.
type NoMajority struct {
	Holders []mail.MemberID
	Missing []Missing
	Cause   error
}

// Missing identifies a voter that doesn't have the content, and why.
type Missing struct {
	Name   string
	Reason error
}

// Error lists the missing voters and the reason for each.
func (e *NoMajority) Error() string {
	var b strings.Builder
	b.WriteString(ErrNoMajority.Error())
	for i, m := range e.Missing {
		sep := ", "
		if i == 0 {
			sep = "; missing: "
		}
		fmt.Fprintf(&b, "%s%s (%v)", sep, m.Name, m.Reason)
	}
	return b.String()
}

// Unwrap returns ErrNoMajority and e.Cause.
func (e *NoMajority) Unwrap() []error { return []error{ErrNoMajority, e.Cause} }

func (u *Upload) noMajority(cause error) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	e := &NoMajority{Holders: u.holdersLocked(), Cause: cause}
	if u.sealed && !u.stored {
		e.Missing = append(e.Missing, Missing{Name: "this member", Reason: errNoResponse})
	}
	for _, t := range u.targets {
		if !t.peer.Voter || t.state == confirmed {
			continue
		}
		reason := t.err
		if t.state == streaming {
			reason = errNoResponse
		}
		e.Missing = append(e.Missing, Missing{Name: t.peer.Name, Reason: reason})
	}
	return e
}

// Close finishes the upload and waits until enough of the current voters,
// including this member, have synced the content and confirmed its size and
// checksum. It returns the content's metadata and its holders. If a required
// voter missed some of the data, Close resends the entire content to it.
//
// Each holder stores notAfter, the time after which it may delete the content
// if no message refers to it.
//
// The error wraps a *NoMajority if ctx is done, the Replica is closed or too
// many voters reject the upload. If the local disk fails, it wraps the disk
// error.
func (u *Upload) Close(ctx context.Context, notAfter mail.Time) (mail.Content, []mail.MemberID, error) {
	if err := u.checkOpen(); err != nil {
		return mail.Content{}, nil, err
	}
	u.finished = true
	if err := u.sendEnd(ctx, notAfter); err != nil {
		return mail.Content{}, nil, u.fail(err)
	}
	u.local.Commit(notAfter, u.recordLocalCommit)
	holders, err := u.waitForMajority(ctx)
	if err != nil {
		return u.content, holders, fmt.Errorf("upload content %s: %w", u.id, err)
	}
	return u.content, holders, nil
}

// sendEnd sends any buffered data followed by END, or the entire content as a
// single PUT. Call it before starting the local commit, so that all members
// sync in parallel.
func (u *Upload) sendEnd(ctx context.Context, notAfter mail.Time) error {
	if u.begun && u.buf != nil {
		if err := u.sendBuffer(ctx); err != nil {
			return err
		}
	}
	if u.begun {
		u.seal(notAfter)
		u.sendControl(frame{kind: kindEnd, id: u.id, size: u.content.Size, sum: u.content.Sum, notAfter: notAfter})
		return nil
	}

	// Nothing has been sent yet, so the content is either empty or all in u.buf.
	b := u.buf
	u.buf = nil
	if b == nil {
		b = newTinyBuffer()
	}
	defer b.release()
	if _, err := u.local.Write(b.payload()); err != nil {
		return fmt.Errorf("write to local disk: %w", err)
	}

	u.seal(notAfter)
	b.seal(frame{kind: kindPut, id: u.id, sum: u.content.Sum, notAfter: notAfter})
	u.joinSessions()
	return u.offer(ctx, b)
}

// seal records the final size and checksum, which the peers must confirm.
func (u *Upload) seal(notAfter mail.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.content = mail.Content{ID: u.id, Size: u.local.Size(), Sum: u.local.Sum(), NotAfter: notAfter}
	u.sealed = true
}

// recordLocalCommit is the callback for the local commit. The claim on the
// content (see claimContent) can't be released any earlier, because Disk.Stat
// may report content that hasn't been synced yet.
func (u *Upload) recordLocalCommit(err error) {
	u.mu.Lock()
	u.stored, u.localErr = err == nil, err
	u.mu.Unlock()
	u.r.releaseClaim(u.id)
	await.Signal(u.wake)
}

// recheckInterval is how often Close polls while it waits for acceptable
// holders or a stand-in. Polling is necessary because neither a change to the
// replicated state nor a new connection wakes the upload.
const recheckInterval = time.Second

// downThreshold is how long a peer must be disconnected before we assume it's
// down. A running peer reconnects sooner than this.
const downThreshold = 3 * time.Second

// waitForMajority blocks until the upload has enough holders, and returns them.
// It fails early if it's clear that there won't be enough.
func (u *Upload) waitForMajority(ctx context.Context) ([]mail.MemberID, error) {
	u.updateVoters(u.r.Peers())
	var retry resender
	defer retry.stopAll()
	var stragglerTimer <-chan time.Time // the timer starts after the local sync
	waitExpired := false

	for {
		v := u.tallyVoters()
		need := u.r.MinHolders(v.voters)
		hasMajority := v.confirmed >= need

		var recheck <-chan time.Time
		switch {
		case v.localErr != nil:
			return nil, fmt.Errorf("commit to local disk: %w", v.localErr)
		case !v.stored: // wait for the local sync
		case hasMajority && u.r.Acceptable(u.Holders()):
			// The content is durable. Keep waiting only if an outstanding
			// response could still satisfy Preferred.
			holders := u.Holders()
			if v.pending == 0 || waitExpired || u.r.Preferred(holders) {
				return holders, nil
			}
		case v.confirmed+v.possible < need, // a majority is no longer possible
			hasMajority && v.possible+v.pending == 0: // no remaining peer could satisfy Acceptable
			return u.Holders(), u.noMajority(errRejected)
		case v.rejected > 0 && v.confirmed+v.possible-v.down < need: // don't spend the whole timeout on a peer that's down
			return u.Holders(), u.noMajority(errRejected)
		case v.confirmed+v.streaming < need, // a majority requires dropped voters or stand-ins
			hasMajority && v.streaming == 0: // Acceptable requires dropped voters or stand-ins
			retry.start(ctx, u)
		}

		if v.stored && (hasMajority || retry.u != nil) {
			recheck = time.After(recheckInterval)
		}
		if v.stored && stragglerTimer == nil {
			stragglerTimer = time.After(u.r.StragglerWait)
		}

		select {
		case <-u.wake:
		case <-recheck:
		case <-stragglerTimer:
			waitExpired = true
			u.markOverdue()
		case <-ctx.Done():
			return u.Holders(), u.noMajority(context.Cause(ctx))
		case <-u.r.ctx.Done():
			return u.Holders(), u.noMajority(ErrClosed)
		}
	}
}

// updateVoters applies any membership changes since Begin. A new peer is added
// as dropped, since it has missed all the data, or as a spare if it's outside
// the shard.
func (u *Upload) updateVoters(peers []Peer) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, t := range u.targets {
		t.peer.Voter = false
	}
	for _, p := range peers {
		i := slices.IndexFunc(u.targets, func(t *target) bool { return t.peer.ID == p.ID })
		if i >= 0 {
			u.targets[i].peer.Voter = p.Voter
			continue
		}
		t := &target{upload: u, peer: p, link: u.r.linkTo(p), wake: u.wake, state: dropped, err: errNotConnected}
		if p.Rank != OwnShard {
			t.state = spare
		}
		u.targets = append(u.targets, t)
	}
}

// tally summarizes an upload's progress. Unless noted, the counts are of
// voters, and voters and confirmed include this member.
type tally struct {
	voters    int
	confirmed int
	streaming int  // sent every frame; the response is outstanding but not overdue
	possible  int  // may still confirm (streaming, dropped or spare)
	down      int  // subset of possible that's been disconnected for over downThreshold
	rejected  int  // won't be retried
	stored    bool // the local disk has synced the content
	localErr  error

	pending int // peers with a response outstanding, including non-voters
}

func (u *Upload) tallyVoters() tally {
	u.mu.Lock()
	defer u.mu.Unlock()

	v := tally{voters: 1, stored: u.stored, localErr: u.localErr}
	if u.stored {
		v.confirmed++
	}

	for _, t := range u.targets {
		if t.state == streaming {
			v.pending++
		}
		if !t.peer.Voter {
			continue
		}

		v.voters++
		switch t.state {
		case confirmed:
			v.confirmed++
		case streaming:
			if !t.isOverdue {
				v.streaming++
			}
			v.possible++
		case dropped, spare:
			v.possible++
			if t.link.downtime() > downThreshold {
				v.down++
			}
		default:
			v.rejected++
		}
	}
	return v
}
