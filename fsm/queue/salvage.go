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

// FindStranded returns the messages of the command that can be accepted when it is applied. Other disks may have
// reported on the same term, up to the index SalvagedTo.
//
//  1. A message after that index is new, and is taken as found.
//  2. Any other message must still be stranded, because otherwise it is finished or was salvaged.
//  3. A recipient of such a message is pending only if all disks say so. An empty list stands for all recipients.
func FindStranded(t tables.Tables, c command.Salvage) (list []tables.Stranded) {
	end := t.SalvagedTo(c.Term)
	pending := map[mail.ID][]int{}
	for _, s := range t.Stranded(c.Term, c.From, c.End) {
		pending[s.ID] = s.Recipients
	}

	for _, s := range c.Messages {
		if s.ID.Index() <= end {
			others, ok := pending[s.ID]
			if !ok {
				continue
			}
			if len(s.Recipients) == 0 {
				s.Recipients = others
			} else if len(others) > 0 {
				s.Recipients = slices.DeleteFunc(slices.Clone(s.Recipients), func(r int) bool {
					return !slices.Contains(others, r)
				})
				if len(s.Recipients) == 0 {
					continue
				}
			}
		}
		list = append(list, s)
	}
	return list
}
