package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A finished message is kept for a while, so that it can be sent again if a mailbox server loses it. It has up to two
// holders for that: the primary server has it in its Primary Safety Net, and the shadow server in its Shadow Safety
// Net. This file replaces a holder that is drained or removed, so that the message keeps two holders if possible. A
// member is drained to move its mail to other members in an orderly way. A removed member is called retired.
//
// The status of the message says how far the shadow server is:
//
//   - StatusFinished: it has not confirmed the end of the delivery yet (with the command Discard), or there is none.
//   - StatusAcknowledged: it has confirmed that.
//   - StatusShadowOnly: it never did, and the message has expired on the primary server.

// replaceHolder finds new holders for a finished message of the member m. A new holder must have the content. If no
// member qualifies now but one may do so later, the message stays with m for the time being. If there is no such member
// either, the other holder keeps the message alone.
func replaceHolder(t *tables.Tx, msg *tables.Message, m *tables.Member) {
	// If only the Shadow Safety Net has the message, the shadow server must stay, and the primary server needs
	// no content.
	isShadowOnly := msg.Status == tables.StatusShadowOnly
	isLost := t.IsContentMissing(msg) // then any member can wait for the content
	hasContent := func(holder tables.Member) bool { return isLost || holder.Has(msg) }

	// Replace m as the shadow server. If m is running, it first confirms with Discard that the message is finished.
	if msg.Shadow == m.ID && (!m.Up || msg.Status != tables.StatusFinished) {
		switch shadow := chooseMember(t, msg.Primary, msg.Content.ID, hasContent); {
		case shadow != 0:
			msg.Shadow = shadow
			msg.NoteBy(shadow, t.Now(), tables.EventHolder, "Shadow Safety Net, from "+m.ID.String())
		case !isShadowOnly && mustKeepAlone(t, msg, msg.Primary, m):
			msg.Shadow, msg.Status = 0, tables.StatusFinished
		}
	}
	if msg.Primary != m.ID {
		return
	}

	// Replace m as the primary server. If no third member can ever do that, the shadow server takes its place.
	// A witness does neither, because it cannot send the message again.
	primary := chooseMember(t, msg.Shadow, msg.Content.ID, func(holder tables.Member) bool {
		return !holder.Witness && (isShadowOnly || hasContent(holder))
	})
	if primary == 0 && !isShadowOnly && mustKeepAlone(t, msg, msg.Shadow, m) {
		primary = msg.Shadow
		msg.Shadow, msg.Status = 0, tables.StatusFinished
	}

	if primary == 0 {
		return
	}

	if m.Retired != 0 && msg.LostWith == 0 {
		// m has left without handing the message over. LostWith makes a later resubmission count as sent by a shadow
		// server in place of m, although the message has a new primary server.
		msg.LostWith = m.ID
	}
	msg.Primary = primary
	msg.NoteBy(primary, t.Now(), tables.EventHolder, "Primary Safety Net, from "+m.ID.String())
}

// mustKeepAlone reports whether keeper becomes the only holder of a message, because the other holder goes and the
// shard has no third member that may replace it later. A third member may be down now, or lack the content.
//
// A witness never keeps a message alone. Another stand-in does so only if the holder that goes is retired. Otherwise all
// members of a shard could be drained and removed while its mail is on the single disk of the stand-in.
func mustKeepAlone(t *tables.Tx, msg *tables.Message, keeper mail.MemberID, gone *tables.Member) bool {
	for m := range t.Members() {
		isThird := m.ID != gone.ID && m.ID != keeper
		if isThird && m.InShard(msg.Shard) && m.Retired == 0 && !m.Draining {
			return false
		}
	}
	k, ok := t.Member(keeper)
	return ok && k.ID != gone.ID && !k.Witness && (k.InShard(msg.Shard) || gone.Retired != 0)
}
