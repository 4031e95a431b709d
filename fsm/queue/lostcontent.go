package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// The content of a message, its bytes, is stored outside the replicated state, and members fetch it from each other. Each
// member reports up to which log entry it has the content of all messages. A content that no member has any more would
// stop that progress for ever. So its messages are marked as lost, and members skip them.
//
// The marked messages stay queued, and are delivered if a member finds the content. The mark stays even then, so only
// the members in Message.Holders count as having the content.
//
// After "boundary recover", the content may be on the disk of a member that has not joined again yet. Such a member is
// awaited, and stays in Holders, so that resubmit requests wait for its mail. When it is replaced or given up, the members
// send the command again.

// ContentLost applies the command ContentLost. It marks the content of the listed messages as lost, or records that the
// member c.FoundOn has found it.
func ContentLost(t *tables.Tx, c command.ContentLost) command.Answer {
	if len(c.IDs) > command.ContentLostMax {
		return command.Refuse(501, "5.5.4", "too many messages: %d (maximum %d)", len(c.IDs), command.ContentLostMax)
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
		text := "content marked as lost: " + c.Reason
		if len(awaited) > 0 {
			text = "content is stored only on members that have not rejoined"
		}
		e.Note(tables.Event{Kind: tables.EventAdmin, At: t.Now(), Text: text})
		return true
	})
}

// addFinder records that a member has found the content of messages, which was lost or only on unreachable members.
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
