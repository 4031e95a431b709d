package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// ContentLost applies the command ContentLost: it marks messages whose content no member has any more. Each member
// reports up to which log entry it has the content of all messages. A content that cannot be fetched would stop that
// progress for ever, so members skip the marked messages.
//
// The messages stay queued, and are delivered if a member finds the content. That member then sends the same command
// with FoundOn set. The mark stays even so, and only the members in Holders count as having the content.
//
// Members that a recovery has shut out stay in Holders while they may join again. So their mail does not count as lost,
// and requests wait for it. When they are replaced or given up, the members send the command again.
func ContentLost(t *tables.Tx, c command.ContentLost) command.Answer {
	if len(c.IDs) > command.ContentLostMax {
		return command.Refuse(501, "5.5.4", "%d messages at once; at most %d", len(c.IDs), command.ContentLostMax)
	}

	if c.FoundOn != 0 {
		return addFinder(t, c)
	}

	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		awaited := t.FindAwaited(e.Message)
		if e.ContentLost && slices.Equal(e.Holders, awaited) { // marked before, and not found since
			return false
		}
		e.ContentLost, e.Holders = true, awaited
		text := "its content was marked as lost: " + c.Reason
		if len(awaited) > 0 {
			text = "its content is only on the disks of members that have not joined again"
		}
		e.Note(tables.Event{Kind: tables.EventAdmin, At: t.Now(), Text: text})
		return true
	})
}

// addFinder records that a member has found the content of messages that are lost, or whose shard is out of reach.
// The command Protect then finds a member to deliver the messages that have none.
func addFinder(t *tables.Tx, c command.ContentLost) command.Answer {
	if m, ok := t.Member(c.FoundOn); !ok || m.Retired != 0 {
		return command.NoMember(c.FoundOn)
	}
	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		if slices.Contains(e.Holders, c.FoundOn) {
			return false
		}
		e.Holders = append(e.Holders, c.FoundOn)
		return true
	})
}
