package statehash

import (
	"context"
	"encoding/hex"
	"math/rand/v2"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/await"

	"github.com/hashicorp/go-hclog"
)

// A bug, or a release that applies an entry differently, gives members different states without any error. So each
// member puts a mark into the log when it needs a new hash. All members hash their state at every mark, and report their
// latest hashes, which package admin/status compares. No member waits for another, however large the state is.

const (
	compareInterval = 24 * time.Hour

	// checkPause is the least time between two checks whether a mark is due. A random part of the same length keeps members
	// that have started together from proposing a mark each.
	checkPause = 20 * time.Second

	rowVersion = "compared-version" // own row with the version of mailraft that has proposed this member's last mark
)

// Scheduler proposes a mark once a day, after an upgrade, and when this member has got a new state.
type Scheduler struct {
	State   *fsm.FSM
	Version string // of mailraft
	// CatchUp returns when State includes everything that was committed before the call.
	CatchUp func(ctx context.Context) error
	// Propose returns when this member has applied the command.
	Propose func(ctx context.Context, k command.Kind, body any) (command.Answer, error)
	Logger  hclog.Logger
}

// Run proposes marks until ctx ends.
func (s *Scheduler) Run(ctx context.Context) {
	for await.Sleep(ctx, checkPause+rand.N(checkPause)) {
		if err := s.markIfDue(ctx); err != nil && ctx.Err() == nil {
			s.Logger.Debug("cannot start state comparison, will retry", "error", err)
		}
	}
}

func (s *Scheduler) markIfDue(ctx context.Context) error {
	if !s.isDue() {
		return nil
	}

	// Another member may have proposed a mark that this member has not applied yet.
	if err := s.CatchUp(ctx); err != nil || !s.isDue() {
		return err
	}

	if _, err := s.Propose(ctx, command.KindMark, command.Mark{}); err != nil {
		return err
	}
	s.State.SetOwn(rowVersion, []byte(s.Version))
	return nil
}

// isDue reports whether this member needs a new hash, and can compute one now.
func (s *Scheduler) isDue() bool {
	if !s.State.IsReadyToHash() {
		return false
	}

	version, _ := s.State.Own(rowVersion)
	stored := s.State.StoredHashes()
	if string(version) != s.Version || len(stored) == 0 {
		return true
	}

	_, now := s.State.Applied()
	return now.Sub(stored[0].At) >= compareInterval
}

// Report returns the latest hashes of this member for its report to the other members.
func Report(state *fsm.FSM) (hashes []api.MarkHash) {
	for _, h := range state.StoredHashes() {
		hashes = append(hashes, api.MarkHash{Mark: api.Mark{Index: h.Index, At: h.At}, Hash: hex.EncodeToString(h.Sum[:])})
	}
	return hashes
}
