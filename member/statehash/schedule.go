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

// This file schedules routine state comparisons. A bug, or a release that
// applies an entry differently, can make the members' states diverge without
// any error.
//
// Whenever a member needs a fresh hash, it proposes a mark. Members include
// their latest hashes in their status reports, and package admin/status
// compares them. No member has to wait for another, however large the state is.

const (
	compareInterval = 24 * time.Hour

	// checkInterval is the minimum time between checks for whether a mark is
	// due. Up to the same amount is added as jitter, so that members that
	// started together don't each propose one.
	checkInterval = 20 * time.Second

	// versionRowKey names the local (unreplicated) row holding the mailraft
	// version that proposed this member's last mark.
	versionRowKey = "compared-version"
)

// Scheduler proposes a mark once a day, after an upgrade, and whenever this
// member has no stored hashes because its state is new.
type Scheduler struct {
	State   *fsm.FSM
	Version string // the running version of mailraft
	// CatchUp blocks until State includes everything that was committed before
	// the call.
	CatchUp func(ctx context.Context) error
	// Propose proposes a command and waits for this member to apply it.
	Propose func(ctx context.Context, k command.Kind, body any) (command.Result, error)
	Logger  hclog.Logger
}

// Run proposes marks as they become due, until ctx is done.
func (s *Scheduler) Run(ctx context.Context) {
	for await.Sleep(ctx, checkInterval+rand.N(checkInterval)) {
		if err := s.markIfDue(ctx); err != nil && ctx.Err() == nil {
			s.Logger.Debug("cannot start state comparison, will retry", "error", err)
		}
	}
}

func (s *Scheduler) markIfDue(ctx context.Context) error {
	if !s.isDue() {
		return nil
	}

	// Catch up and check again, in case another member has just proposed a mark.
	if err := s.CatchUp(ctx); err != nil || !s.isDue() {
		return err
	}

	if _, err := s.Propose(ctx, command.KindMark, command.Mark{}); err != nil {
		return err
	}
	s.State.SetLocalRow(versionRowKey, []byte(s.Version))
	return nil
}

// isDue reports whether this member needs a new hash. It's false while hashing
// is disabled or a hash is being computed.
func (s *Scheduler) isDue() bool {
	if !s.State.IsReadyToHash() {
		return false
	}

	version, _ := s.State.LocalRow(versionRowKey)
	stored := s.State.StoredHashes()
	if string(version) != s.Version || len(stored) == 0 {
		return true
	}

	// Hashes are dated by the log's timestamps, so use those rather than our own clock.
	_, now := s.State.Applied()
	// The hashes are sorted newest first.
	return now.Sub(stored[0].At) >= compareInterval
}

// Report returns this member's latest hashes, for inclusion in its status report.
func Report(state *fsm.FSM) (hashes []api.MarkHash) {
	for _, h := range state.StoredHashes() {
		hashes = append(hashes, api.MarkHash{Mark: api.Mark{Index: h.Index, At: h.At}, Hash: hex.EncodeToString(h.Sum[:])})
	}
	return hashes
}
