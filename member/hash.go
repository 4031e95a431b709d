package member

import (
	"context"
	"encoding/binary"
	"encoding/hex"

	"mailraft/admin/api"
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
	done := make(chan struct{}, len(members))
	for i, mb := range members {
		go func() {
			defer func() { done <- struct{}{} }()
			out[i] = api.MemberHash{Member: mb.Name, Index: a.Index}
			sum, err := m.hashOf(ctx, mb, a.Index)
			if err != nil {
				out[i].Error = err.Error()
				return
			}
			out[i].Hash = hex.EncodeToString(sum)
		}()
	}
	for range members {
		<-done
	}
	return out, nil
}

func (m *Member) hashOf(ctx context.Context, mb tables.Member, index uint64) ([]byte, error) {
	body := binary.BigEndian.AppendUint64(nil, index)
	if mb.ID == m.id.ID {
		return m.handleHash(ctx, body)
	}
	return m.caller.Call(ctx, mb.Addr, kindHash, body)
}

// handleHash returns the hash of this member's state at a mark, as soon as the member
// has applied it.
func (m *Engine) handleHash(ctx context.Context, body []byte) ([]byte, error) {
	if len(body) != 8 {
		return nil, mail.Replyf(501, "5.5.4", "malformed request for a state hash")
	}
	index := binary.BigEndian.Uint64(body)
	if err := m.WaitApplied(ctx, index); err != nil {
		return nil, err
	}
	hash := m.fsm.HashAt(index)
	if hash == nil {
		return nil, mail.Replyf(450, "4.3.0", "this member did not apply entry %d itself, because it was restarted or received a snapshot; ask again", index)
	}
	select {
	case <-hash.Done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return hash.Sum[:], nil
}
