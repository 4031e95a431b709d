package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// Message content is stored outside the replicated state. Members fetch it from
// each other, and report the log index up to which they have all of it. If no
// member had some message's content, none of them could ever get past that
// index, so a member that can't find it anywhere proposes ContentLost. That
// marks the message as lost, and members skip it.
//
// A marked message stays queued, and is delivered if its content turns up. The
// mark is never cleared. Since members skip the message, their reported index
// says nothing about it, and only those listed in Message.Holders are assumed
// to have the content.
//
// "mailraft boundary recover" restarts a cluster from one surviving member, so
// the content may be on the disk of a former member that hasn't rejoined yet.
// We call such a member awaited, and keep it in Holders so that resubmit
// requests wait for its mail. Once it has been replaced or an administrator has
// given up on it, the members propose ContentLost again, which removes it from
// Holders.

// ContentLost marks the listed messages' content as lost or, if c.FoundOn is
// set, records that it has turned up on that member. It rejects a command with
// more than command.MaxContentLost messages.
func ContentLost(t *tables.Tx, c command.ContentLost) command.Result {
	if len(c.IDs) > command.MaxContentLost {
		return command.Reject(501, "5.5.4", "too many messages: %d (maximum %d)", len(c.IDs), command.MaxContentLost)
	}

	if c.FoundOn != 0 {
		return recordContentFound(t, c)
	}

	return editMessages(t, c.IDs, func(e *tables.Edit) bool {
		// No current member has the content, so Holders becomes the awaited
		// members that may have it. The first time, those include the members
		// of the message's shard, even if they weren't in Holders. After that,
		// only Holders counts. If a current member does turn out to have the
		// content, it will add itself again with FoundOn.
		awaited := t.AwaitedMembers(e.Message)
		if e.ContentLost && slices.Equal(e.Holders, awaited) { // already recorded, so there's nothing to save
			return false
		}
		e.ContentLost, e.Holders = true, awaited
		text := "content marked as lost: " + c.Reason
		if len(awaited) > 0 {
			text = "content is stored only on members that have not rejoined"
		}
		e.RecordEvent(tables.Event{Kind: tables.EventAdmin, At: t.Now(), Text: text})
		return true
	})
}

// recordContentFound adds c.FoundOn to the holders of the listed messages. That
// member has either found the lost content on its disk, or been given content
// that belongs to another shard. If a message needs a primary server, a later
// Protect command will assign one (see protect.go).
func recordContentFound(t *tables.Tx, c command.ContentLost) command.Result {
	if m, ok := t.Member(c.FoundOn); !ok || m.IsRetired() {
		return command.MemberNotFound(c.FoundOn)
	}
	return editMessages(t, c.IDs, func(e *tables.Edit) bool {
		if slices.Contains(e.Holders, c.FoundOn) {
			return false
		}
		e.Holders = append(e.Holders, c.FoundOn)
		return true
	})
}
