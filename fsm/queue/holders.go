package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A finished message is kept for a while, so that it can be sent again if a mailbox server loses it. It
// has up to two holders for that: the member that delivered it (msg.Primary) has it in its Primary Safety
// Net, and the standby (msg.Shadow) in its Shadow Safety Net. This file replaces a holder that is drained
// or removed, so that the message keeps two holders if possible. A member is drained to move its mail to other
// members in an orderly way. A removed member is called retired.
//
// The status of the message says how far the standby, or shadow server, is:
//
//   - StatusFinished: it has not confirmed the end of the delivery yet (with the command Discard), or there is none.
//   - StatusAcknowledged: it has confirmed that.
//   - StatusShadowOnly: it never did, and the message has expired on the primary server.

// replaceHolder finds new holders for a finished message of the member m. A new holder must have the content, the
// bytes of the message. If no member qualifies now but one may do so later, the message stays with m for the time
// being. If there is no such member either, the other holder keeps the message alone.
func replaceHolder(t *tables.Tx, msg *tables.Message, m *tables.Member) {
	// If only the Shadow Safety Net has the message, the shadow server must stay, and the primary server needs
	// no content.
	isShadowOnly := msg.Status == tables.StatusShadowOnly

	// Replace m as the shadow server. If m is running, it first confirms with Discard that the message is finished.
	if msg.Shadow == m.ID && (!m.Up || msg.Status != tables.StatusFinished) {
		const needsContent = true
		switch shadow := findHolder(t, msg, msg.Primary, needsContent); {
		case shadow != 0:
			msg.Shadow = shadow
			msg.Note(tables.Event{
				Kind:   tables.EventHolder,
				At:     t.Now(),
				Member: shadow,
				Text:   "Shadow Safety Net, from " + m.ID.String(),
			})
		case !isShadowOnly && !canWaitForHolder(t, msg, m.ID): // the primary server keeps the message alone
			msg.Shadow, msg.Status = 0, tables.StatusFinished
		}
	}
	if msg.Primary != m.ID {
		return
	}

	// Replace m as the primary server. If no third member can ever do that, the shadow server takes its place.
	primary := findHolder(t, msg, msg.Shadow, !isShadowOnly)
	canPromoteShadow := !isShadowOnly && msg.Shadow != 0 && msg.Shadow != m.ID
	if primary == 0 && canPromoteShadow && !canWaitForHolder(t, msg, m.ID) {
		primary = msg.Shadow
		msg.Shadow, msg.Status = 0, tables.StatusFinished
	}
	if primary == 0 {
		return
	}
	if m.Retired != 0 && msg.LostWith == 0 {
		// m has left without handing the message over. LostWith makes a later resubmission count as sent by a
		// standby in place of m, although the message has a new primary server.
		msg.LostWith = m.ID
	}
	msg.Primary = primary
	msg.Note(tables.Event{
		Kind:   tables.EventHolder,
		At:     t.Now(),
		Member: primary,
		Text:   "Primary Safety Net, from " + m.ID.String(),
	})
}

// findHolder returns a member that can be a holder beside the other one, or zero. If needsContent is true,
// the member must have the content. If the content is lost, any member can wait for it.
func findHolder(t *tables.Tx, msg *tables.Message, other mail.MemberID, needsContent bool) mail.MemberID {
	needsContent = needsContent && !t.IsContentMissing(msg)
	return chooseMember(t, other, msg.Content.ID, func(m tables.Member) bool { return !needsContent || m.Has(msg) })
}

// canWaitForHolder reports whether a third member exists that may become a holder later. It
// may be down now, or lack the content.
func canWaitForHolder(t *tables.Tx, msg *tables.Message, gone mail.MemberID) bool {
	for m := range t.Members() {
		isThird := m.ID != gone && m.ID != msg.Primary && m.ID != msg.Shadow
		if isThird && m.Retired == 0 && !m.Draining {
			return true
		}
	}
	return false
}
