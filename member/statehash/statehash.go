// Package statehash detects diverged replicas by comparing hashes of the
// members' replicated state.
//
// The state changes constantly, so the hashes must all be taken at the same log
// index. A special log entry, called a mark, tells each member to hash its
// state at that point. [Scheduler] proposes marks periodically, and [Collector]
// gathers the hashes for a mark when an administrator requests a comparison.
package statehash

import (
	"context"
	"encoding/hex"
	"slices"
	"sync"

	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Collector fetches state hashes from the other members and serves this
// member's hashes to them.
type Collector struct {
	Self   mail.MemberID
	State  *fsm.FSM
	Caller link.Caller
	// WaitApplied blocks until this member has applied the log through index.
	WaitApplied func(ctx context.Context, index uint64) error
}

// hashMethod is the RPC that returns a member's hex-encoded hash for the mark
// at a given log index.
var hashMethod = link.Method[uint64, string]{Kind: 0x20}

// HandleRequests registers the RPC handler that other members' Collectors call.
func (c *Collector) HandleRequests(mux link.Mux) {
	hashMethod.Handle(mux, func(ctx context.Context, _ pki.Identity, index uint64) (string, error) {
		return c.ownHash(ctx, index)
	})
}

// Collect fetches every current member's hash for the mark at index,
// concurrently. If a member's hash is unavailable, its Error field gives the
// reason.
func (c *Collector) Collect(ctx context.Context, index uint64) []api.MemberHash {
	members := slices.Clone(c.State.Settings().Members)
	members = slices.DeleteFunc(members, func(m tables.Member) bool { return m.IsRetired() })
	hashes := make([]api.MemberHash, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() {
			hash, err := c.hashOf(ctx, m, index)
			hashes[i] = api.MemberHash{Member: m.Name, Index: index, Hash: hash}
			if err != nil {
				hashes[i].Error = err.Error()
			}
		})
	}
	calls.Wait()
	return hashes
}

func (c *Collector) hashOf(ctx context.Context, m tables.Member, index uint64) (string, error) {
	if m.ID == c.Self {
		return c.ownHash(ctx, index)
	}
	return hashMethod.Call(ctx, c.Caller, m.Contact(), index)
}

// ownHash waits for this member to apply the mark at index and finish hashing,
// then returns the hex-encoded hash.
func (c *Collector) ownHash(ctx context.Context, index uint64) (string, error) {
	if err := c.WaitApplied(ctx, index); err != nil {
		return "", err
	}
	hash := c.State.HashAt(index)
	if hash == nil {
		return "", mail.Replyf(450, "4.3.0",
			"this member has no hash for entry %d because it restarted or received a snapshot; try again", index)
	}
	select {
	case <-hash.Done:
		if !hash.IsComplete {
			return "", mail.Replyf(450, "4.3.0", "this member cannot compute a hash because it is stopping or its state is corrupt")
		}
		return hex.EncodeToString(hash.Sum[:]), nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}
