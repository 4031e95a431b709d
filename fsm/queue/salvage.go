package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// After a recovery or a restore, an old disk may turn up with undelivered messages that the cluster does
// not know: they are stranded. "mailraft salvage" submits them again. It lists them in the state first,
// and Accept removes each from the list. So a message is accepted once, even if the tool runs twice or
// several disks have the message.
//
// The log of such a disk has diverged from that of the cluster, so it is another history. One command covers the
// entries From to End of one Raft term of that history, and lists their undelivered messages. All other messages in
// this range count as finished. The state remembers up to which index the term is covered (SalvagedTo), so the
// ranges must leave no gap. Where two disks cover the same range, a message is stranded only if both list it.

// Salvage applies the command Salvage: from now on, the listed messages can be accepted from
// any disk with the same history, each of them once.
func Salvage(t *tables.Tx, c command.Salvage) command.Answer {
	knownTo := t.SalvagedTo(c.Term)
	leavesGap := knownTo != 0 && c.From > knownTo+1
	isOutside := func(s tables.Stranded) bool { return s.ID.Index() < c.From || s.ID.Index() > c.End }
	isMalformed := c.End < c.From || len(c.Messages) > command.StrandedMax || slices.ContainsFunc(c.Messages, isOutside)
	if leavesGap || isMalformed {
		return command.Refuse(501, "5.5.4",
			"the messages are not between entries %d and %d, or others are missing before them",
			c.From, c.End)
	}
	list := FindStranded(t.Tables, c)
	t.PutStranded(c.Term, c.From, c.End, list)
	return command.Answer{Count: len(list)}
}

// FindStranded returns the messages of the command that can be accepted when it is applied.
func FindStranded(t tables.Tables, c command.Salvage) []tables.Stranded {
	return tables.MergeStranded(t.Stranded(c.Term, c.From, c.End), t.SalvagedTo(c.Term), c.Messages)
}
