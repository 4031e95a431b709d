package queue

import (
	"bytes"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Protect restores redundancy for queued messages. A message may have been
// accepted with too few holders, or a failure may have left it without a
// running primary or shadow server.
//
// Each command repairs what it can in the next batch of up to c.Rows such
// messages, wrapping around after the last one. The cursor is stored in the
// cluster's row, so a new leader can continue. The result's Count is the number
// of messages changed, and More is set until the end of the pass.
func Protect(t *tables.Tx, c command.Limit) command.Result {
	b, ok := t.Boundary()
	if !ok {
		return command.Result{}
	}

	keys, isPassOver := t.NextKeys(tables.Tab(tables.TabAtRisk), b.ProtectCursor, c.Rows) // TabAtRisk indexes the messages needing repair
	n := 0
	for _, k := range keys {
		if t.BudgetExhausted() { // this log entry has reached its work limit
			isPassOver = false
			break
		}
		b.ProtectCursor = k
		e := t.OpenMessage(tables.LastID(k))
		if e == nil {
			continue
		}

		before, _ := tables.Enc.Marshal(e.Message) // only save messages that change
		repairMessage(t, e.Message)
		if after, _ := tables.Enc.Marshal(e.Message); !bytes.Equal(before, after) {
			t.Save(e)
			n++
		}
	}

	if isPassOver {
		b.ProtectCursor = nil
	}
	t.PutBoundary(b)
	return command.Result{Count: n, More: b.ProtectCursor != nil}
}

// repairMessage fixes whichever of these problems it currently can. The first
// and last are flagged in m.Risks.
//
//  1. NoOwner: the primary server (the owner) went down, and no running member
//     had the content to take over. By now the owner may have returned, or
//     another member may have the content.
//  2. There's no shadow server. We don't choose one until the primary server is
//     settled.
//  3. UnderReplicated: too few members had the content. Members fetch content on
//     their own, so we only check whether enough of them have it now.
func repairMessage(t *tables.Tx, m *tables.Message) {
	if m.Risks.NoOwner {
		if owner, _ := t.Member(m.Primary); owner.Up {
			m.Risks.NoOwner = false
		} else {
			replacePrimary(t, m, m.Primary /* from */)
		}
	}

	if m.Shadow == 0 && !m.Risks.NoOwner {
		if s := nextShadow(t, m); s != 0 {
			m.Shadow = s
			RecordShadowEvents(t, m)
		}
	}

	if m.Risks.UnderReplicated {
		m.Risks.UnderReplicated = !t.Settings().HasEnoughHolders(m.Shard, func(id mail.MemberID) bool {
			mb, ok := t.Member(id)
			return ok && mb.HasContent(m)
		})
	}
}
