package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// After a recovery or a restore, an old disk may turn up with undelivered messages that the cluster does
// not know: they are stranded. "mailraft salvage" submits them again. It lists them in the state first,
// and Accept removes each from the list. So a message is accepted once, even if the tool runs twice or
// several disks have the message.
//
// The log of such a disk has diverged from that of the cluster: it has other entries at the same indexes. One command
// covers the entries From to End of one Raft term of that log, and lists the undelivered messages that these entries have
// created. All other messages in this range count as finished. The state remembers up to which index the term is covered
// (SalvagedTo), so the ranges must leave no gap. Where two disks cover the same range, a message is stranded only if both
// list it, because otherwise one of them knows that it was delivered.

// Salvage applies the command Salvage: from now on, the listed messages can be accepted from
// any disk with the same history, each of them once.
func Salvage(t *tables.Tx, c command.Salvage) command.Answer {
	knownTo := t.SalvagedTo(c.Term)
	leavesGap := knownTo != 0 && c.From > knownTo+1
	isOutside := func(s tables.Stranded) bool { return s.ID.Index() < c.From || s.ID.Index() > c.End }
	isMalformed := c.End < c.From || len(c.Messages) > command.StrandedMax || slices.ContainsFunc(c.Messages, isOutside)
	if leavesGap || isMalformed {
		return command.Refuse(501, "5.5.4",
			"messages are outside the range of entries %d to %d, or earlier messages are missing",
			c.From, c.End)
	}

	list := FindStranded(t.Tables, c)
	t.PutStranded(c.Term, c.From, c.End, list)
	return command.Answer{Count: len(list)}
}

// FindStranded returns the messages of the command that can be accepted when it is applied, each with its pending
// recipients. An empty list of recipients stands for all of them.
func FindStranded(t tables.Tables, c command.Salvage) (list []tables.Stranded) {
	knownTo := t.SalvagedTo(c.Term)
	pending := map[mail.ID][]int{} // the pending recipients of each stranded message, according to the other disks
	for _, s := range t.Stranded(c.Term, c.From, c.End) {
		pending[s.ID] = s.Recipients
	}

	for _, s := range c.Messages {
		others, isStranded := pending[s.ID]
		switch {
		case s.ID.Index() > knownTo:
			// No other disk has reported on this message.
		case !isStranded:
			// Another disk shows that it is finished, or it was salvaged already.
			continue
		case len(s.Recipients) == 0:
			// All recipients are pending on this disk, so the other disks decide.
			s.Recipients = others
		case len(others) == 0:
			// All recipients are pending on the other disks, so this disk decides.
		default:
			// A recipient is pending only if all disks say so.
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
