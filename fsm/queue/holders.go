package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Up to two members are responsible for a finished message: the primary server
// keeps it in its Primary Safety Net, and the shadow server in its Shadow
// Safety Net. In this file, "holder" means one of those two, whereas
// msg.Holders lists members that have the content. We replace a holder that's
// draining or has been removed (retired), keeping two holders wherever
// possible.
//
// Holders normally belong to the message's shard. If too few of its members are
// available, a member from outside the shard acts as a stand-in. A witness can
// be a stand-in.
//
// A finished message's status tracks whether the shadow server has
// acknowledged, with the Discard command, that delivery is complete. A
// replacement shadow server inherits the status.
//
//   - StatusFinished: it hasn't yet, or there's no shadow server.
//   - StatusAcknowledged: it has.
//   - StatusShadowOnly: it never did, and the message has since expired from
//     the Primary Safety Net.

// replaceHolder replaces the member leaving as a holder of the finished message
// msg. The new holder normally has to be in service and have the content, which
// rules out members of other shards unless they're in msg.Holders. If none
// qualifies yet but one might later, nothing changes, and the next pass over
// the messages tries again (see drain.go). If there can never be a replacement,
// the other holder may be left to keep the message alone; see
// shouldBeSoleHolder.
func replaceHolder(t *tables.Tx, msg *tables.Message, leaving *tables.Member) {
	// If the message is only in the Shadow Safety Net, the shadow server is the
	// one to resubmit it. It must therefore keep a shadow server, but its
	// primary server doesn't need the content.
	isShadowOnly := msg.Status == tables.StatusShadowOnly
	isLost := t.IsContentMissing(msg) // if the content is lost, any member will do
	hasContent := func(holder tables.Member) bool { return isLost || holder.HasContent(msg) }

	// Replace the shadow server, unless it's running and has yet to send its
	// Discard, in which case a later pass replaces it, so that its replacement
	// doesn't have to send one.
	awaitsDiscard := leaving.Up && msg.Status == tables.StatusFinished
	if msg.Shadow == leaving.ID && !awaitsDiscard {
		switch shadow := chooseMember(t, msg.Primary, msg.Content.ID, hasContent); {
		case shadow != 0:
			msg.Shadow = shadow
			msg.RecordEventBy(shadow, t.Now(), tables.EventHolder, "Shadow Safety Net, from "+leaving.ID.String())
		case !isShadowOnly && shouldBeSoleHolder(t, msg, msg.Primary, leaving):
			dropShadow(msg)
		}
	}
	if msg.Primary != leaving.ID {
		return
	}

	// Replace the primary server. A witness won't do, because it can't resubmit
	// mail. If there's no prospect of a replacement, promote the shadow server,
	// unless the message is only in the Shadow Safety Net and so has to keep
	// it.
	primary := chooseMember(t, msg.Shadow, msg.Content.ID, func(holder tables.Member) bool {
		return !holder.Witness && (isShadowOnly || hasContent(holder))
	})
	mayPromoteShadow := primary == 0 && !isShadowOnly
	if mayPromoteShadow && shouldBeSoleHolder(t, msg, msg.Shadow, leaving) {
		primary = msg.Shadow
		dropShadow(msg)
	}

	if primary == 0 {
		return
	}

	if leaving.IsRetired() && msg.LostPrimary == 0 {
		// The old primary server was removed without handing the message over,
		// so its Primary Safety Net was lost. Remember which member that was. A
		// later resubmission is then reported as coming from a shadow server on
		// its behalf, even though the message has a new primary server.
		msg.LostPrimary = leaving.ID
	}
	msg.Primary = primary
	msg.RecordEventBy(primary, t.Now(), tables.EventHolder, "Primary Safety Net, from "+leaving.ID.String())
}

// dropShadow removes a finished message's shadow server without replacing it.
// The acknowledgment goes with it, so the status returns to StatusFinished.
func dropShadow(msg *tables.Message) {
	msg.Shadow, msg.Status = 0, tables.StatusFinished
}

// shouldBeSoleHolder reports whether keeper should become msg's only holder
// because the other holder is leaving and can't be replaced.
func shouldBeSoleHolder(t *tables.Tx, msg *tables.Message, keeper mail.MemberID, leaving *tables.Member) bool {
	// Wait if the shard has a third member that's neither draining nor removed.
	// Even if it's down or doesn't have the content yet, it can take over
	// later.
	for m := range t.Members() {
		isThird := m.ID != leaving.ID && m.ID != keeper
		if isThird && m.InShard(msg.Shard) && isStaying(&m) {
			return false
		}
	}

	switch k, ok := t.Member(keeper); {
	case !ok || k.ID == leaving.ID: // there's no other holder
		return false
	case k.Witness: // it couldn't resubmit the message
		return false
	case k.InShard(msg.Shard):
		return true
	default:
		// The keeper is a stand-in, so only rely on it if the other holder has
		// already been removed. Otherwise a whole shard could be drained and
		// removed, leaving its mail on the stand-in's disk alone.
		return leaving.IsRetired()
	}
}
