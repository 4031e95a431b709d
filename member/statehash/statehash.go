// Package statehash detects diverged replicas. It has the members hash their replicated state, regularly and at an
// administrator's request, to show whether the states are equal. The state changes all the time, so the hashes must be taken
// at the same point of the log. For that, the log gets a special entry (a mark), and each member hashes its state there.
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

// Collector asks the members for their hashes, and answers for this member.
type Collector struct {
	Self   mail.MemberID
	State  *fsm.FSM
	Caller link.Caller
	// WaitApplied returns when this member has applied the log up to index.
	WaitApplied func(ctx context.Context, index uint64) error
}

// hashMethod returns the hash at the mark with a log index.
var hashMethod = link.Method[uint64, string]{Kind: 0x20}

// HandleRequests registers the handler that answers the collectors of other members.
func (c *Collector) HandleRequests(mux link.Mux) {
	hashMethod.Handle(mux, func(ctx context.Context, _ pki.Identity, index uint64) (string, error) {
		return c.ownHash(ctx, index)
	})
}

// Collect returns for each member its hash at the mark with a log index, or why the hash is unknown.
func (c *Collector) Collect(ctx context.Context, index uint64) []api.MemberHash {
	members := slices.Clone(c.State.Settings().Members)
	members = slices.DeleteFunc(members, func(m tables.Member) bool { return m.Retired != 0 })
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

// ownHash returns the hash of this member's state at a mark, as soon as this member has applied the mark.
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
