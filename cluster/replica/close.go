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

// This file ends an upload, and decides whether the message is safe enough to be accepted: enough
// voters must be holders, which means that they have synced the whole content.
//
// Three functions of Config state the exact rule, in which this member always must be a holder:
//
//   - Need is the number of voters that must be holders, normally a majority of the shard, and at least two.
//   - Enough is a further condition for the holders, for example that one can take the message over.
//   - Extra is only a wish, for example a holder at another site. The upload waits for it for ExtraWait at most.
//
// A peer is "streaming" if it got every frame and has not answered. It is "left out" if it missed a part, and can get
// the content again. A peer that has "refused" is not asked again. A "spare" peer can still stand in (standin.go).

// ErrNoMajority reports that too few voters have a content.
var ErrNoMajority = errors.New("too few voters have the content")

var errRefused = errors.New("too many voters rejected the content")

// NoMajority is the error of an upload that too few voters have confirmed. It
// wraps ErrNoMajority and the cause. The content may stay on the disks of the
// holders. It is removed there after the time that was passed to Close, unless a log
// entry refers to it.
type NoMajority struct {
	Holders []mail.MemberID
	Missing []Missing
	Cause   error
}

// Missing is a voter that does not have the content.
type Missing struct {
	Name string
	Why  error
}

// Error names the voters that do not have the content, with the reasons.
func (e *NoMajority) Error() string {
	var b strings.Builder
	b.WriteString(ErrNoMajority.Error())
	for i, m := range e.Missing {
		sep := ", "
		if i == 0 {
			sep = "; missing: "
		}
		fmt.Fprintf(&b, "%s%s (%v)", sep, m.Name, m.Why)
	}
	return b.String()
}

// Unwrap returns ErrNoMajority and the cause.
func (e *NoMajority) Unwrap() []error { return []error{ErrNoMajority, e.Cause} }

func (u *Upload) noMajority(cause error) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	e := &NoMajority{Holders: u.holdersLocked(), Cause: cause}
	if u.sealed && !u.stored {
		e.Missing = append(e.Missing, Missing{Name: "this member", Why: errNoAnswer})
	}
	for _, t := range u.targets {
		if !t.peer.Voter || t.state == confirmed {
			continue
		}
		reason := t.err
		if t.state == streaming {
			reason = errNoAnswer
		}
		e.Missing = append(e.Missing, Missing{Name: t.peer.Name, Why: reason})
	}
	return e
}

// Close ends the content. It returns the holders as soon as enough of the
// current voters, including this member, have synced the content and confirmed its
// size and checksum. notAfter is stored on every holder: after that time, the content
// may be deleted if no message refers to it.
//
// If a voter that is needed has missed a part, Close sends it the whole content
// again. Close returns a *NoMajority when ctx ends or too many voters have refused,
// and the error of the own disk if that fails.
func (u *Upload) Close(ctx context.Context, notAfter mail.Time) (mail.Content, []mail.MemberID, error) {
	if err := u.checkOpen(); err != nil {
		return mail.Content{}, nil, err
	}
	u.finished = true
	if err := u.sendEnd(ctx, notAfter); err != nil {
		return mail.Content{}, nil, u.fail(err)
	}
	u.own.Commit(notAfter, u.recordOwnCommit)
	holders, err := u.waitForMajority(ctx)
	if err != nil {
		return u.content, holders, fmt.Errorf("upload content %s: %w", u.id, err)
	}
	return u.content, holders, nil
}

// sendEnd sends the last bytes and END, or the whole content as one PUT. The own
// commit starts only afterwards, so that all members sync at the same time.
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

	// No frame has been sent yet, so the whole content is in one buffer, or is empty.
	b := u.buf
	u.buf = nil
	if b == nil {
		b = newTinyBuffer()
	}
	defer b.free()
	if _, err := u.own.Write(b.payload()); err != nil {
		return fmt.Errorf("write to local disk: %w", err)
	}

	u.seal(notAfter)
	b.seal(frame{kind: kindPut, id: u.id, sum: u.content.Sum, notAfter: notAfter})
	u.joinSessions()
	return u.offer(ctx, b)
}

// seal records size and checksum of the complete content, which the peers must confirm.
func (u *Upload) seal(notAfter mail.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.content = mail.Content{ID: u.id, Size: u.own.Size(), Sum: u.own.Sum(), NotAfter: notAfter}
	u.sealed = true
}

// recordOwnCommit is called by the own disk when the commit has ended. The claim
// is freed only now, because Stat may have reported the content before it was
// synced.
// The claim is the exclusive right to write this content, and Disk.Stat is how others check whether it is stored.
func (u *Upload) recordOwnCommit(err error) {
	u.mu.Lock()
	u.stored, u.ownErr = err == nil, err
	u.mu.Unlock()
	u.r.endClaim(u.id)
	await.Signal(u.wake)
}

// recheckTime is how often an upload is checked again while its holders do not satisfy
// Config.Enough, or a stand-in is missing. Neither a change of the replicated state nor
// a new connection wakes the upload.
const recheckTime = time.Second

// awayTime is longer than a running peer needs to connect again.
const awayTime = 3 * time.Second

// waitForMajority returns the holders when they are enough, or an error when they
// cannot become enough.
func (u *Upload) waitForMajority(ctx context.Context) ([]mail.MemberID, error) {
	u.updateVoters(u.r.Peers())
	var again resends
	defer again.stopAll()
	var patience <-chan time.Time // begins when the own disk has synced the content
	isImpatient := false

	for {
		v := u.countVotes()
		need := u.r.Need(v.voters)
		hasMajority := v.confirmed >= need

		var recheck <-chan time.Time
		switch {
		case v.ownErr != nil:
			return nil, fmt.Errorf("commit to local disk: %w", v.ownErr)
		case !v.stored: // wait for the own disk
		case hasMajority && u.r.Enough(u.Holders()):
			// The content is safe. Wait a little longer only if a peer may still fulfil Extra.
			holders := u.Holders()
			if v.unanswered == 0 || isImpatient || u.r.Extra(holders) {
				return holders, nil
			}
		case v.confirmed+v.possible < need, // a majority is out of reach
			hasMajority && v.possible+v.unanswered == 0: // no peer is left that could satisfy Enough
			return u.Holders(), u.noMajority(errRefused)
		case v.refused > 0 && v.confirmed+v.possible-v.away < need: // to wait for a member that is down would take the whole timeout
			return u.Holders(), u.noMajority(errRefused)
		case v.confirmed+v.streaming < need, // a majority needs voters that were left out, or stand-ins
			hasMajority && v.streaming == 0: // Enough needs them
			again.start(ctx, u)
		}

		if v.stored && (hasMajority || again.u != nil) {
			recheck = time.After(recheckTime)
		}
		if v.stored && patience == nil {
			patience = time.After(u.r.ExtraWait)
		}

		select {
		case <-u.wake:
		case <-recheck:
		case <-patience:
			isImpatient = true
			u.markOverdue()
		case <-ctx.Done():
			return u.Holders(), u.noMajority(context.Cause(ctx))
		case <-u.r.ctx.Done():
			return u.Holders(), u.noMajority(ErrClosed)
		}
	}
}

// updateVoters replaces the voters of Begin by the current ones. A peer that has
// joined since then is added as one that has missed everything so far.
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
		t := &target{upload: u, peer: p, link: u.r.linkTo(p), wake: u.wake, state: leftOut, err: errNotConnected}
		if p.Rank != OwnShard {
			t.state = spare
		}
		u.targets = append(u.targets, t)
	}
}

// votes counts the voters by what they have answered. It includes this member.
type votes struct {
	voters    int
	confirmed int
	streaming int  // voters that got every frame, have not answered yet, and are not overdue
	possible  int  // voters that may still confirm: those streaming, left out or spare
	away      int  // those of possible that have had no connection for awayTime
	refused   int  // voters that are not asked again
	stored    bool // the own disk has synced the content
	ownErr    error

	unanswered int // peers that have not answered yet, including those that do not vote
}

func (u *Upload) countVotes() votes {
	u.mu.Lock()
	defer u.mu.Unlock()

	v := votes{voters: 1, stored: u.stored, ownErr: u.ownErr}
	if u.stored {
		v.confirmed++
	}

	for _, t := range u.targets {
		if t.state == streaming {
			v.unanswered++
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
		case leftOut, spare:
			v.possible++
			if t.link.away() > awayTime {
				v.away++
			}
		default:
			v.refused++
		}
	}
	return v
}
