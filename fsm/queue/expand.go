package queue

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A group, such as a mailing list, can have more addresses than one log entry
// can handle. We expand such groups in stages:
//
//  1. BeginExpansion stores the unexpanded groups and pins their current
//     versions.
//  2. Each Expand command splits up to command.RecipientsPerRow recipients into
//     a separate message, called a piece, that shares the parent's content.
//     Pieces aren't delivered yet.
//  3. Once every group is expanded, further Expand commands queue the pieces
//     for delivery, followed by the parent.
//
// Progress is stored in the replicated state, so a new leader can pick up at
// any point. An address can belong to several groups, so we avoid duplicates by
// marking each recipient as reached until the expansion is complete.
//
// A message that needs many transactions has pieces too (see split.go), but those
// are created and queued by the entry that accepts it.

// BeginExpansion puts m in StatusExpanding, leaving the given groups for later
// Expand commands. It marks m's existing recipients as reached so that they
// won't be added again. The caller must save m.
func BeginExpansion(t *tables.Tx, m *tables.Message, groups []directory.GroupRef) {
	m.PendingGroups, m.Status = groups, tables.StatusExpanding
	pinGroups(t, m, groups)
	for i := range m.Recipients {
		markReached(t, m.ID, &m.Recipients[i])
	}
}

// Expand performs the next step of a message's expansion, either creating one
// piece or queuing a batch of them. The result's More is set until the
// expansion is complete.
//
// While a message is suspended, its pieces are created but not queued, so that
// deleting or bouncing the message still applies to them.
func Expand(t *tables.Tx, c command.Expand) command.Result {
	e := t.OpenMessage(c.ID)
	if e == nil || !e.NeedsExpansion() {
		return command.Result{}
	}

	if len(e.PendingGroups) > 0 {
		expandBatch(t, e)
	} else if isLast := queuePieces(t, e.Message); isLast {
		e.Status, e.Abort = tables.StatusQueued, nil
		unpinGroups(t, e.Message)
		t.ClearReached(e.ID)
		finishIfDone(t, e.Message) // does nothing if the parent has pending recipients of its own
	}
	t.Save(e)
	return command.Result{Count: 1, More: e.Status == tables.StatusExpanding}
}

// expandBatch expands the next batch of addresses from e's pending groups, and
// creates pieces for any new recipients.
func expandBatch(t *tables.Tx, e *tables.Edit) {
	seen := func(address string) bool { return t.HasReached(e.ID, address) }
	recipients, remaining := directory.Expand(t.DirectoryFor(e.Message), e.PendingGroups, command.RecipientsPerRow, seen)
	// Groups can contain other groups, so remaining may include new ones.
	pinGroups(t, e.Message, remaining)
	e.PendingGroups = remaining
	if e.Request != 0 { // a resubmission, which may only be meant for some of the recipients
		recipients = filterExpanded(t, e.Message, recipients)
	}
	if len(recipients) == 0 {
		return
	}

	for _, part := range splitByTransactions(t.Tables, recipients) {
		createPiece(t, e.Message, part)
	}
}

// createPiece stores a piece of parent with the given recipients. If parent is being
// expanded, the piece waits for queuePieces. The caller must save parent.
func createPiece(t *tables.Tx, parent *tables.Message, recipients []directory.Resolved) {
	piece := t.CreateFrom(parent)
	piece.Status, piece.Parent = tables.StatusPiece, parent.ID
	piece.Envelope, piece.Accepted = parent.Envelope, parent.Accepted
	piece.Trace, piece.Fields, piece.Overlay = parent.Trace, parent.Fields, parent.Overlay
	piece.Primary, piece.Shadow = parent.Primary, parent.Shadow
	piece.Holders, piece.Risks, piece.ContentLost = parent.Holders, parent.Risks, parent.ContentLost
	piece.Shard = parent.Shard
	piece.Request, piece.Origin = parent.Request, parent.Origin

	kind := tables.EventReceive
	if piece.Request != 0 {
		kind = tables.EventResubmit
	}
	piece.RecordEventBy(parent.Primary, t.Now(), kind, "split from "+parent.ID.String())

	addRecipients(t, piece.Message, recipients)
	// To keep the piece small, drop the envelope recipients and any DSN
	// parameters that it doesn't use.
	piece.Envelope.DSNParams = usedDSNParams(piece.Message)
	piece.Envelope.Recipients = nil

	if parent.Status == tables.StatusExpanding {
		for i := range piece.Recipients {
			markReached(t, parent.ID, &piece.Recipients[i])
		}
	} else {
		piece.Status, piece.Suspension = tables.StatusQueued, parent.Suspension
	}

	// The list must be complete, so it stays empty if the expansion began in format 1.
	hasUnlisted := len(parent.Pieces) == 0 && len(slices.Collect(t.Pieces(parent.ID))) > 0
	if t.Settings().Boundary.UsesFormat(2) && !hasUnlisted {
		parent.Pieces = append(parent.Pieces, piece.ID)
	}
	t.Save(piece)
}

// maxPiecesPerEntry limits the number of pieces queued by one log entry.
const maxPiecesPerEntry = 8

// queuePieces queues the next batch of parent's pieces for delivery, and
// reports whether it was the last. If an administrator deleted or bounced
// parent during the expansion, the pieces are deleted or bounced too.
func queuePieces(t *tables.Tx, parent *tables.Message) bool {
	// Pieces lists only those that haven't been queued yet. Read one more than
	// we'll queue, to find out whether this is the last batch.
	var ids []mail.ID
	for id := range t.Pieces(parent.ID) {
		if ids = append(ids, id); len(ids) > maxPiecesPerEntry {
			break
		}
	}

	editMessages(t, ids[:min(len(ids), maxPiecesPerEntry)], func(p *tables.Edit) bool {
		p.Status = tables.StatusQueued
		p.GraceUntil = max(p.GraceUntil, parent.GraceUntil) // parent may have been resumed since p was created
		switch abort := parent.Abort; {
		case abort == nil: // deliver normally
		case abort.Bounce:
			bouncePending(t, p.Message, abort.Reply)
		default:
			deletePending(t, p.Message, abort.Reply)
		}
		finishIfDone(t, p.Message)
		return true
	})
	return len(ids) <= maxPiecesPerEntry
}

// markReached records that parent's expansion already includes r.
func markReached(t *tables.Tx, parent mail.ID, r *tables.Recipient) {
	// Use the same key that directory.Expand looks up. It depends on Kind
	// because a mailbox and a relayed recipient can have the same address.
	k := directory.Resolved{Address: r.Address, Kind: directory.ToMailbox}
	if r.NextHop != "" {
		k.Kind = directory.ToRelay
	}
	t.MarkReached(parent, k.Key())
}

// pinGroups takes a reference to each group version in refs that m still has to
// expand, and lists it in m.PinnedGroups. The reference keeps an edit from
// deleting that version, so an expansion in progress isn't affected. The
// references are held until unpinGroups.
func pinGroups(t *tables.Tx, m *tables.Message, refs []directory.GroupRef) {
	pinned := map[directory.GroupRef]bool{}
	for _, g := range m.PinnedGroups {
		pinned[g] = true
	}
	for _, g := range refs {
		version := directory.GroupRef{Address: g.Address, Version: g.Version} // ignore the expansion's progress
		// Finished groups stay in refs so that they aren't expanded again, but
		// they no longer need their version.
		if g.Expanded() || pinned[version] {
			continue
		}
		if exists := t.RefGroup(g.Address, g.Version, 1); exists {
			pinned[version] = true
			m.PinnedGroups = append(m.PinnedGroups, version)
		}
	}
}

func unpinGroups(t *tables.Tx, m *tables.Message) {
	for _, g := range m.PinnedGroups {
		t.RefGroup(g.Address, g.Version, -1)
	}
	m.PinnedGroups = nil
}
