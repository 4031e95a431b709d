package queue

import (
	"bytes"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Protect applies the command Protect, which restores the redundancy of queued messages. A message may have been accepted
// with too few holders, the members that have its content. After a failure it may also lack a running primary server,
// which delivers it, or a shadow server, which stands by.
//
// Each entry repairs the next few of these messages as far as possible, and after the last one Protect
// begins again. The progress is in the boundary's row, so another leader can continue.
func Protect(t *tables.Tx, c command.Limit) command.Answer {
	b, ok := t.Boundary()
	if !ok {
		return command.Answer{}
	}

	keys, last := t.NextKeys(tables.Tab(tables.TabNeed), b.ProtectCursor, c.Rows) // TabNeed lists these messages
	n := 0
	for _, k := range keys {
		if t.IsSpent() { // one entry may not do more work
			last = false
			break
		}
		b.ProtectCursor = k
		e := t.Open(tables.LastID(k))
		if e == nil {
			continue
		}

		before, _ := tables.Enc.Marshal(e.Message) // to write only messages that have changed
		repairMessage(t, e.Message)
		if after, _ := tables.Enc.Marshal(e.Message); !bytes.Equal(before, after) {
			t.Save(e)
			n++
		}
	}

	if last {
		b.ProtectCursor = nil
	}
	t.PutBoundary(b)
	return command.Answer{Count: n, More: b.ProtectCursor != nil}
}

// repairMessage repairs the three risks of a message as far as that is possible now:
//
//  1. NoOwner: its primary server went down, and no running member had the content to take over. Either the
//     primary server is back, or another member may have the content now.
//  2. It has no shadow server. That is chosen only when it is settled which member is the primary server.
//  3. FewHolders: too few members had the content. Members fetch content by themselves, so this only checks
//     whether enough have it now.
func repairMessage(t *tables.Tx, m *tables.Message) {
	if m.Risks.NoOwner {
		if owner, _ := t.Member(m.Primary); owner.Up {
			m.Risks.NoOwner = false
		} else {
			replacePrimary(t, m, m.Primary)
		}
	}

	if m.Shadow == 0 && !m.Risks.NoOwner {
		if s := findShadow(t, m); s != 0 {
			m.Shadow = s
			NoteShadow(t, m)
		}
	}

	if m.Risks.FewHolders {
		m.Risks.FewHolders = !t.Settings().HasEnoughHolders(m.Shard, func(id mail.MemberID) bool {
			mb, ok := t.Member(id)
			return ok && mb.Has(m)
		})
	}
}
