package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// After a recovery or restore, an old disk may turn up with undelivered
// messages that the cluster doesn't know about. We call these messages
// stranded. "mailraft salvage" first lists them in the state and then submits
// them, and Accept removes each one from the list. A message is therefore
// accepted only once, even if the tool runs twice or several disks have it.
//
// The old disk's log has diverged from the cluster's. Each Salvage command
// covers entries From through End in one Raft term of that log, and lists the
// undelivered messages that they created. (A queue ID includes the index of the
// entry that created it.) The disk has all of those entries, so any message
// that it doesn't list is considered finished. If two disks cover the same
// entry, its message is therefore only stranded if both list it.
//
// The state only records the highest index covered in each term (SalvagedTo),
// so a range must not leave a gap: once entries up to 200 are covered, the next
// range must start at 201 or earlier. A term's first range may start anywhere,
// because entries that the old log shares with the cluster's are left out.

// Salvage records the listed messages as stranded, so that each can be accepted
// once from any disk with the same history. It rejects a command that's
// malformed or would leave a gap in the term. The result's Count is the number
// of stranded messages in the range.
func Salvage(t *tables.Tx, c command.Salvage) command.Result {
	coveredTo := t.SalvagedTo(c.Term)
	leavesGap := coveredTo != 0 && c.From > coveredTo+1
	isOutside := func(s tables.Stranded) bool { return s.ID.Index() < c.From || s.ID.Index() > c.End }
	isMalformed := c.End < c.From || len(c.Messages) > command.MaxStranded || slices.ContainsFunc(c.Messages, isOutside)
	if leavesGap || isMalformed {
		return command.Reject(501, "5.5.4",
			"messages are outside the range of entries %d to %d, or earlier messages are missing",
			c.From, c.End)
	}

	list := StillStranded(t.Tables, c)
	t.PutStranded(c.Term, c.From, c.End, list)
	return command.Result{Count: len(list)}
}

// StillStranded returns the messages in c that would be stranded after applying
// it, taking into account what other disks have reported. Each lists the
// indexes of its pending recipients, with an empty list meaning all of them. It
// doesn't modify the state.
func StillStranded(t tables.Tables, c command.Salvage) (list []tables.Stranded) {
	coveredTo := t.SalvagedTo(c.Term)
	pending := map[mail.ID][]int{} // pending recipients according to other disks
	for _, s := range t.Stranded(c.Term, c.From, c.End) {
		pending[s.ID] = s.Recipients
	}

	for _, s := range c.Messages {
		others, isStranded := pending[s.ID]
		switch {
		case s.ID.Index() > coveredTo:
			// No other disk has covered this message.
		case !isStranded:
			// It's finished according to another disk, or has already been salvaged.
			continue
		case len(s.Recipients) == 0:
			// All recipients are pending on this disk, so use the other disks' list.
			s.Recipients = others
		case len(others) == 0:
			// All recipients are pending on the other disks, so use this disk's list.
		default:
			// Keep only the recipients that are pending on every disk.
			isFinishedElsewhere := func(r int) bool { return !slices.Contains(others, r) }
			s.Recipients = slices.DeleteFunc(slices.Clone(s.Recipients), isFinishedElsewhere)
			if len(s.Recipients) == 0 {
				continue
			}
		}
		list = append(list, s)
	}
	return list
}

// addSalvagedRecipients adds recipients that the old cluster resolved. Like any
// queued recipient, each follows its mailbox or domain to its current
// destination, or waits if the directory has none.
func addSalvagedRecipients(t *tables.Tx, m *tables.Message, recipients []tables.Recipient) {
	m.Recipients = recipients
	for i := range m.Recipients {
		m.Recipients[i].NextAttempt = t.Now()
		m.Recipients[i].KeepsDatabase = false // this cluster may not have the database of a redirect
		rerouteRecipient(t, m, i)
	}
}
