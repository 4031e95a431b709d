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

// This file salvages mail from an old data directory, for example after the
// cluster was recovered without that member or restored from a backup.
//
// The CLI reads the old data directory, calls findStranded to learn which of
// its messages are stranded, and uploads each of those to acceptSalvaged. The
// directory may also have content that the cluster has lost. findStranded lists
// the content that's missing in its Absent field, and the CLI uploads it to
// supplyContent.

// findStranded returns the stranded messages among req.Messages, which lists
// all the undelivered messages in the old data directory. Except in a dry run,
// it also records them in the replicated state, which acceptSalvaged requires.
func findStranded(c *call, req api.SalvageRequest) (resp api.Salvage, err error) {
	if err := c.rejectOnWitness("does not accept mail"); err != nil {
		return resp, err
	}
	if err := c.openCaughtUpView(); err != nil {
		return resp, err
	}

	b, _ := c.view.Boundary()
	resp.Name, resp.Messages = b.Name, []api.StrandedMessage{}
	if resp.CommonIndex, err = commonIndex(c.view, &b, req); err != nil {
		return resp, err
	}
	resp.Absent = c.Repair.ListMissing()

	commands := salvageCommands(req, resp.CommonIndex)
	if !req.DryRun {
		count := english.Plural(len(req.Messages), "undelivered message", "")
		items := []api.ChangeItem{{Kind: ops.Boundary, Name: b.Name, Action: ops.Salvage, To: count}}
		for _, salvage := range commands {
			result, err := c.propose(command.KindSalvage, salvage, items...)
			if err != nil {
				return resp, err
			}
			c.logChanges(c.req, result.Index, items...)
			items = nil // audit the change once, not once per command
		}
		if err := c.openCaughtUpView(); err != nil {
			return resp, err
		}
	}

	for _, salvage := range commands {
		// Skip mail that has already been salvaged, or is finished according to
		// another old data directory. StillStranded doesn't need the command to
		// have been applied, so this also works in a dry run.
		for _, m := range queue.StillStranded(c.view.Tables, salvage) {
			resp.Messages = append(resp.Messages, api.StrandedMessage{Stranded: m, Term: salvage.Term})
		}
	}

	return resp, nil
}

// commonIndex returns the last log index shared by the old data directory and
// this cluster, b. The cluster knows about every message up to that index. The
// result is zero if the directory belonged to an unrelated cluster.
//
// Without any req.Terms, commonIndex fails if there are messages, because
// salvageCommands needs the terms.
func commonIndex(v *tables.View, b *tables.Boundary, req api.SalvageRequest) (uint64, error) {
	common, sharesTerm := v.LastCommonIndex(req.Terms, req.End)
	switch {
	case sharesTerm:
		return common, nil
	case len(req.Terms) == 0 && len(req.Messages) == 0: // the directory has lost its state, but may have missing content
		return 0, nil
	case b.Restored != nil && b.Restored.PreviousID == req.Boundary && len(req.Terms) > 0: // we were restored from that cluster's backup
		return b.Restored.Index, nil
	// The directory has no recorded terms, or none that match even though it's
	// from this cluster. Returning zero could deliver mail twice.
	case b.Boundary == req.Boundary || len(req.Terms) == 0:
		return 0, api.Conflictf("cannot determine which messages the cluster received: " +
			"the data directory was last used by a version of mailraft that did not record this")
	}
	return 0, nil
}

// strandedBatchSize is the target number of messages per command. A command can
// exceed it, because each one covers a range of log indexes and so can't split
// the messages from a single log entry.
const strandedBatchSize = 500

// salvageCommands builds the commands that record the messages created after
// log index common. A message's queue ID includes the index of the entry that
// created it. Each of the directory's Raft terms gets separate commands. Once
// two histories have diverged, an index alone no longer identifies an entry,
// but each term has a random nonce that tells them apart.
//
// A command with no messages still matters. It tells the cluster that all the
// messages in its range are finished, so they won't be salvaged from an older
// disk.
func salvageCommands(req api.SalvageRequest, common uint64) (list []command.Salvage) {
	messages := slices.Clone(req.Messages)
	slices.SortFunc(messages, func(a, b api.StrandedEntry) int { return cmp.Compare(a.ID.Index(), b.ID.Index()) })
	// Leave out the messages that the cluster is still responsible for: those
	// created up to index common, and any derived from one of them, such as a
	// bounce. Root is the log index of the original message, or the message's
	// own index if it isn't derived.
	isKnown := func(m api.StrandedEntry) bool { return min(m.Root, m.ID.Index()) <= common }
	messages = slices.DeleteFunc(messages, isKnown)

	for i, term := range req.Terms {
		// Work out which log indexes after common belong to this term. Records
		// of old terms are pruned, so the first term also takes any indexes
		// that precede it.
		from, end := common+1, req.End
		if i > 0 {
			from = max(from, term.Begin)
		}
		if i+1 < len(req.Terms) {
			end = req.Terms[i+1].Begin - 1
		}
		if end < from {
			continue
		}

		// Split the term into batches, keeping each log entry's messages together.
		c := command.Salvage{Term: term, From: from, End: end}
		for len(messages) > 0 && messages[0].ID.Index() <= end {
			index := messages[0].ID.Index()
			if n := len(c.Messages); n >= strandedBatchSize && c.Messages[n-1].ID.Index() < index {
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

// acceptSalvaged queues a stranded message and returns its new queue ID. The
// request body is a CBOR-encoded command.Accept, whose Salvages field
// identifies the stranded message, followed by the content.
func acceptSalvaged(c *call) (resp api.Salvaged, err error) {
	d := tables.Dec.NewDecoder(c.r.Body)
	var accept command.Accept
	if err := d.Decode(&accept); err != nil || accept.Salvages == nil {
		return resp, api.BadRequestf("request body must start with an Accept command for a stranded message: %v", err)
	}
	resp.ID, err = c.Salvage(c.ctx, accept, io.MultiReader(d.Buffered(), c.r.Body))
	if err == nil {
		c.Logger.Info("salvaged message from old data directory",
			"id", resp.ID.String(), "was", accept.Salvages.ID.String())
	}
	return resp, err
}

// supplyContent repairs a message that the cluster knows about but whose
// content is missing from this member. The request body is the content, taken
// from the old data directory.
func supplyContent(c *call) (resp api.Salvaged, err error) {
	if resp.ID, err = mail.ParseID(c.r.PathValue("id")); err != nil {
		return resp, api.BadRequestf("%v", err)
	}
	return resp, c.Repair.Supply(resp.ID, c.r.Body)
}
