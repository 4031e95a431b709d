package queue

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A group, such as a mailing list, may have more addresses than one log entry can add as recipients. Then the
// message is expanded in pieces:
//
//  1. BeginExpansion stores the groups that are left, and keeps their present versions.
//  2. Each Expand adds up to command.RecipientsPerRow recipients. They form a message of
//     their own, a piece, with the same content. It is not delivered yet.
//  3. When no group is left, further Expands queue the pieces for delivery, and finally
//     the message itself.
//
// The progress is part of the state, so another leader can continue at any point. An address may be in several
// groups, so each address that has become a recipient is marked as reached until the expansion ends.

// BeginExpansion stores the groups that could not be expanded in this entry. It also marks
// the recipients that the message has already, so that they get it only once.
func BeginExpansion(t *tables.Tx, m *tables.Message, rest []directory.GroupRef) {
	m.PendingGroups, m.Status = rest, tables.StatusExpanding
	keepGroups(t, m, rest)
	for i := range m.Recipients {
		markReached(t, m.ID, &m.Recipients[i])
	}
}

// Expand applies the command Expand: the next piece is created, or some pieces are queued. The pieces of a suspended message are
// created but not queued (see Message.Expands), so that an operator can still delete or bounce them.
func Expand(t *tables.Tx, c command.Expand) command.Answer {
	e := t.Open(c.ID)
	if e == nil || !e.Expands() {
		return command.Answer{}
	}

	if len(e.PendingGroups) > 0 {
		createPiece(t, e)
	} else if isLast := queuePieces(t, e.Message); isLast {
		e.Status, e.Abort = tables.StatusQueued, nil
		dropGroups(t, e.Message)
		t.ForgetReached(e.ID)
		finishMessage(t, e.Message) // the message itself may have no pending recipient
	}
	t.Save(e)
	return command.Answer{Count: 1, More: e.Status == tables.StatusExpanding}
}

// createPiece expands the next part of the groups, and creates the message for these
// recipients.
func createPiece(t *tables.Tx, e *tables.Edit) {
	seen := func(address string) bool { return t.HasReached(e.ID, address) }
	found, left := directory.Expand(t.Tables, e.PendingGroups, command.RecipientsPerRow, seen)
	keepGroups(t, e.Message, left)
	e.PendingGroups = left
	if e.Request != 0 { // a resubmit request sends this mail again, and may only want some of the recipients
		found = filterExpanded(t, e.Message, found)
	}
	if len(found) == 0 {
		return
	}

	piece := t.CreateFrom(e.Message)
	piece.Status, piece.Parent = tables.StatusPiece, e.ID
	piece.Envelope, piece.Accepted = e.Envelope, e.Accepted
	piece.Trace, piece.Fields, piece.Overlay = e.Trace, e.Fields, e.Overlay
	piece.Primary, piece.Shadow = e.Primary, e.Shadow
	piece.Holders, piece.Risks, piece.ContentLost = e.Holders, e.Risks, e.ContentLost
	piece.Shard = e.Shard
	piece.Request, piece.Origin = e.Request, e.Origin

	kind := tables.EventReceive
	if piece.Request != 0 {
		kind = tables.EventResubmit
	}
	piece.NoteBy(e.Primary, t.Now(), kind, "split from "+e.ID.String())

	addRecipients(t, piece.Message, found)
	// The piece does not repeat the whole envelope, but only the requests for notifications that its recipients use.
	piece.Envelope.DSNParams = copyAsked(piece.Message)
	piece.Envelope.Recipients = nil

	for i := range piece.Recipients {
		markReached(t, e.ID, &piece.Recipients[i])
	}
	t.Save(piece)
}

// queuePiecesMax is how many pieces one entry queues.
const queuePiecesMax = 8

// queuePieces queues some pieces of a message for delivery. It returns true if none
// are left. If an operator has deleted or bounced the message during its expansion, that
// applies to the pieces as well.
func queuePieces(t *tables.Tx, parent *tables.Message) bool {
	var ids []mail.ID
	for id := range t.Pieces(parent.ID) {
		if ids = append(ids, id); len(ids) > queuePiecesMax {
			break
		}
	}

	changeMessages(t, ids[:min(len(ids), queuePiecesMax)], func(p *tables.Edit) bool {
		p.Status = tables.StatusQueued
		switch abort := parent.Abort; {
		case abort == nil: // no operator has stepped in, so the piece is delivered
		case abort.Bounce:
			bouncePending(t, p.Message, abort.Reply)
		default:
			deletePending(t, p.Message, abort.Reply)
		}
		finishMessage(t, p.Message)
		return true
	})
	return len(ids) <= queuePiecesMax
}

// markReached records that a recipient has the message, for the rest of its expansion.
func markReached(t *tables.Tx, parent mail.ID, r *tables.Recipient) {
	// The mark must be the key under which directory.Expand asks for the address, so it is built from a Resolved.
	k := directory.Resolved{Address: r.Address, Kind: directory.ToMailbox}
	if r.NextHop != "" {
		k.Kind = directory.ToRelay
	}
	t.MarkReached(parent, k.Key())
}

// keepGroups keeps the versions of the groups that refs name, by counting a reference to each until dropGroups.
// So a change of a group does not affect an expansion that has begun.
func keepGroups(t *tables.Tx, m *tables.Message, refs []directory.GroupRef) {
	kept := map[directory.GroupRef]bool{}
	for _, g := range m.Groups {
		kept[g] = true
	}
	for _, g := range refs {
		version := directory.GroupRef{Address: g.Address, Version: g.Version} // without the progress of the expansion
		if g.Expanded() || kept[version] {
			continue
		}
		if exists := t.RefGroup(g.Address, g.Version, 1); exists {
			kept[version] = true
			m.Groups = append(m.Groups, version)
		}
	}
}

// dropGroups gives up the versions of groups that keepGroups has kept.
func dropGroups(t *tables.Tx, m *tables.Message) {
	for _, g := range m.Groups {
		t.RefGroup(g.Address, g.Version, -1)
	}
	m.Groups = nil
}
