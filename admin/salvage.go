package admin

import (
	"cmp"
	"io"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// Salvage rescues mail from a data directory that is out of use, for example after the boundary was recovered
// without that member, or restored from a backup. Such a directory may have accepted messages that the running
// boundary has never received. These messages are called stranded. The command line reads the directory, asks
// findStranded which of its messages are stranded, and sends each of them to acceptSalvaged.

// findStranded returns the messages of a data directory that the boundary has never received. Unless it is a
// dry run, it also stores their list in the replicated state, which allows acceptSalvaged to accept them.
func findStranded(c *call, order api.SalvageOrder) (reply api.Salvage, err error) {
	if err := c.refuseOnWitness("does not accept mail"); err != nil {
		return reply, err
	}
	if err := c.openCurrentView(); err != nil {
		return reply, err
	}

	b, _ := c.v.Boundary()
	reply.Name, reply.Messages = b.Name, []api.StrandedMessage{}
	if reply.CommonIndex, err = findCommonIndex(c.v, &b, order); err != nil {
		return reply, err
	}
	reply.Absent = c.Repair.ListAbsent()

	commands := listStranded(order, reply.CommonIndex)
	if !order.DryRun {
		count := english.Plural(len(order.Messages), "undelivered message", "")
		items := []api.ChangeItem{{Kind: ops.Boundary, Name: b.Name, Action: ops.Salvage, To: count}}
		for _, salvage := range commands {
			a, err := c.propose(command.KindSalvage, salvage, items...)
			if err != nil {
				return reply, err
			}
			c.logChanges(a.Index, items...)
			items = nil // it is one change, with several commands
		}
		if err := c.openCurrentView(); err != nil {
			return reply, err
		}
	}

	for _, salvage := range commands {
		for _, m := range queue.FindStranded(c.v.Tables, salvage) {
			reply.Messages = append(reply.Messages, api.StrandedMessage{Stranded: m, Term: salvage.Term})
		}
	}

	return reply, nil
}

// findCommonIndex returns the last log index that a data directory and this boundary have in common. The
// boundary knows all messages up to that index. It is zero for a directory of another boundary.
func findCommonIndex(v *tables.View, b *tables.Boundary, o api.SalvageOrder) (uint64, error) {
	common, ok := v.FindCommon(o.Terms, o.End)
	switch {
	case ok:
		return common, nil
	case b.Restored != nil && b.Restored.PreviousID == o.Boundary && len(o.Terms) > 0: // restored from a backup of that boundary
		return b.Restored.Index, nil
	case b.Boundary == o.Boundary || len(o.Terms) == 0:
		return 0, api.Conflictf("cannot determine which messages the cluster received: " +
			"the data directory was last used by a version of mailraft that did not record this")
	}
	return 0, nil
}

// strandedChunk is how many messages are in one command. Messages of the same log entry stay together, because
// each command covers a range of log indexes.
const strandedChunk = 500

// listStranded returns commands that list the messages after the common index. Each Raft term of the directory
// gets its own commands, because an index alone does not identify an entry once two histories have split. A
// queue ID contains the log index at which its message was created.
func listStranded(o api.SalvageOrder, common uint64) (list []command.Salvage) {
	messages := slices.Clone(o.Messages)
	slices.SortFunc(messages, func(a, b api.StrandedEntry) int { return cmp.Compare(a.ID.Index(), b.ID.Index()) })
	isKnown := func(m api.StrandedEntry) bool { return min(m.Root, m.ID.Index()) <= common }
	messages = slices.DeleteFunc(messages, isKnown)

	for i, term := range o.Terms {
		// The range of log indexes that belongs to this term.
		from, end := common+1, o.End
		if i > 0 {
			from = max(from, term.Begin)
		}
		if i+1 < len(o.Terms) {
			end = o.Terms[i+1].Begin - 1
		}
		if end < from {
			continue
		}

		// Split the term into commands of limited size. Messages of one log entry stay in one command.
		c := command.Salvage{Term: term, From: from, End: end}
		for len(messages) > 0 && messages[0].ID.Index() <= end {
			index := messages[0].ID.Index()
			if n := len(c.Messages); n >= strandedChunk && c.Messages[n-1].ID.Index() < index {
				c.End = index - 1
				list = append(list, c)
				c = command.Salvage{Term: term, From: index, End: end}
			}
			c.Messages = append(c.Messages, messages[0].Stranded)
			messages = messages[1:]
		}
		list = append(list, c)
	}
	return list
}

// acceptSalvaged accepts a message from a data directory that is out of use.
func acceptSalvaged(c *call) (reply api.Salvaged, err error) {
	d := tables.Dec.NewDecoder(c.r.Body)
	var accept command.Accept
	if err := d.Decode(&accept); err != nil || accept.Salvages == nil {
		return reply, api.BadRequestf("request body must start with an Accept command for a stranded message: %v", err)
	}
	reply.ID, err = c.Salvage(c.ctx, accept, io.MultiReader(d.Buffered(), c.r.Body))
	if err == nil {
		c.Logger.Info("salvaged message from old data directory",
			"id", reply.ID.String(), "was", accept.Salvages.ID.String())
	}
	return reply, err
}

// supplyContent stores a content that this member lacks.
func supplyContent(c *call) (reply api.Salvaged, err error) {
	if reply.ID, err = mail.ParseID(c.r.PathValue("id")); err != nil {
		return reply, api.BadRequestf("%v", err)
	}
	return reply, c.Repair.Supply(reply.ID, c.r.Body)
}
