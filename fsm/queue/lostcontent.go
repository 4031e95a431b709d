package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// ContentLost applies the command ContentLost.
func ContentLost(t *tables.Tx, c command.ContentLost) command.Answer {
	if len(c.IDs) > command.ContentLostMax {
		return command.Refuse(501, "5.5.4", "%d messages at once; at most %d", len(c.IDs), command.ContentLostMax)
	}
	if c.FoundOn != 0 {
		return addFinder(t, c)
	}
	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		if e.Lost() {
			return false
		}
		e.ContentLost, e.Holders = true, nil
		e.Note(tables.Event{Kind: tables.EventAdmin, At: t.Now(), Text: "its content was marked as lost: " + c.Reason})
		return true
	})
}

// addFinder records that a member has found the content of lost messages. Protect then finds
// a primary server for those that wait.
func addFinder(t *tables.Tx, c command.ContentLost) command.Answer {
	if m, ok := t.Member(c.FoundOn); !ok || m.Retired != 0 {
		return command.Refuse(550, "5.1.0", "there is no member %s", c.FoundOn)
	}
	return changeMessages(t, c.IDs, func(e *tables.Edit) bool {
		if !e.ContentLost || slices.Contains(e.Holders, c.FoundOn) {
			return false
		}
		e.Holders = append(e.Holders, c.FoundOn)
		return true
	})
}
