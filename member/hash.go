package member

import (
	"context"
	"encoding/hex"
	"sync"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// StateHash compares the replicated state of all members. It writes a mark to the
// log, and returns the hash of each member's state at this mark. It waits for commit-timeout
// at most.
func (m *Member) StateHash(ctx context.Context) ([]api.MemberHash, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	a, err := proposer{m}.Propose(ctx, command.KindMark, command.Mark{})
	if err != nil {
		return nil, err
	}
	v := m.fsm.View()
	var members []tables.Member
	for mb := range v.Members() {
		if mb.Retired == 0 {
			members = append(members, mb)
		}
	}
	v.Close()
	out := make([]api.MemberHash, len(members))
	var calls sync.WaitGroup
	for i, mb := range members {
		calls.Go(func() {
			hash, err := m.hashOf(ctx, mb, a.Index)
			out[i] = api.MemberHash{Member: mb.Name, Index: a.Index, Hash: hash}
			if err != nil {
				out[i].Error = err.Error()
			}
		})
	}
	calls.Wait()
	return out, nil
}

func (m *Member) hashOf(ctx context.Context, mb tables.Member, index uint64) (string, error) {
	if mb.ID == m.id.ID {
		return m.handleHash(ctx, pki.Identity{}, index)
	}
	return hashMethod.Call(ctx, m.caller, mb.Addr, index)
}

// handleHash returns the hash of this member's state at a mark, as soon as the member
// has applied it.
func (m *Engine) handleHash(ctx context.Context, _ pki.Identity, index uint64) (string, error) {
	if err := m.WaitApplied(ctx, index); err != nil {
		return "", err
	}
	hash := m.fsm.HashAt(index)
	if hash == nil {
		return "", mail.Replyf(450, "4.3.0",
			"this member did not apply entry %d itself, because it was restarted or received a snapshot; ask again", index)
	}
	select {
	case <-hash.Done:
	case <-ctx.Done():
		return "", ctx.Err()
	}
	return hex.EncodeToString(hash.Sum[:]), nil
}
