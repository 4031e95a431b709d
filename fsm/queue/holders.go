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
// The members of a shard store the same mail. If too few of them can, a member from outside the shard is a holder: a
// stand-in. A witness is a member without a shard. It can be a stand-in, but it never delivers mail.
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
	awaitsDiscard := m.Up && msg.Status == tables.StatusFinished
	if msg.Shadow == m.ID && !awaitsDiscard {
		switch shadow := chooseMember(t, msg.Primary, msg.Content.ID, hasContent); {
		case shadow != 0:
			msg.Shadow = shadow
			msg.NoteBy(shadow, t.Now(), tables.EventHolder, "Shadow Safety Net, from "+m.ID.String())
		case !isShadowOnly && mustKeepAlone(t, msg, msg.Primary, m):
			dropShadow(msg)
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
	mayPromoteShadow := primary == 0 && !isShadowOnly
	if mayPromoteShadow && mustKeepAlone(t, msg, msg.Shadow, m) {
		primary = msg.Shadow
		dropShadow(msg)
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

// dropShadow leaves a finished message without a shadow server.
func dropShadow(msg *tables.Message) {
	msg.Shadow, msg.Status = 0, tables.StatusFinished
}

// mustKeepAlone reports whether keeper becomes the only holder of a message, because the other holder, gone, leaves and
// cannot be replaced.
func mustKeepAlone(t *tables.Tx, msg *tables.Message, keeper mail.MemberID, gone *tables.Member) bool {
	// A third member of the shard can replace the holder later, even if it is down now, or lacks the content.
	for m := range t.Members() {
		isThird := m.ID != gone.ID && m.ID != keeper
		if isThird && m.InShard(msg.Shard) && staysInBoundary(&m) {
			return false
		}
	}

	switch k, ok := t.Member(keeper); {
	case !ok || k.ID == gone.ID: // there is no other holder
		return false
	case k.Witness: // it could not send the message again
		return false
	case k.InShard(msg.Shard):
		return true
	default:
		// The keeper is a stand-in. If it kept mail alone during a drain, all members of a shard could be drained and
		// removed while their mail is on its single disk. So it does so only if the other holder is removed already.
		return gone.Retired != 0
	}
}
