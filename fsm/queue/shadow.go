package queue

import (
	"cmp"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The primary server of a message delivers it, and its shadow server stands by to take over. This file chooses the shadow
// server among the members that have the content. By default it prefers another site, so that the loss of one site does not
// hit both. All members must choose alike, so the random ID of the content (spread) serves as the random number.

// ChooseShadow returns the shadow server for a message of the primary server: one of the members
// in service that CanShadow allows and that qualify, or zero if there is none. The spread
// distributes messages among equally good members.
func ChooseShadow(t *tables.Tx, primary mail.MemberID, spread mail.ContentID,
	qualifies func(tables.Member) bool) mail.MemberID {
	if !t.Params().ShadowRedundancyEnabled {
		return 0
	}
	settings := t.Settings()
	return chooseMember(t, primary, spread, func(m tables.Member) bool {
		return settings.CanShadow(&m, primary) && qualifies(m)
	})
}

// chooseMember returns one of the members in service that qualify, except other, or zero
// if there is none. It prefers members at another site, or at the same site if
// shadow-message-preference is local-only.
func chooseMember(t *tables.Tx, other mail.MemberID, spread mail.ContentID,
	qualifies func(tables.Member) bool) mail.MemberID {
	settings := t.Settings()
	prefersLocal := settings.Params.ShadowMessagePreference == params.LocalOnly

	var best, second []mail.MemberID
	for _, m := range settings.Members {
		isCandidate := m.ID != other && m.InService()
		if !isCandidate || !qualifies(m) {
			continue
		}
		if settings.SameSite(&m, other) == prefersLocal {
			best = append(best, m.ID)
		} else {
			second = append(second, m.ID)
		}
	}
	return cmp.Or(PickMember(best, spread), PickMember(second, spread))
}

// PickMember returns one of equally good members, or zero if there is none. The ID of a content decides, so that the
// work is spread, and all members make the same choice.
func PickMember(members []mail.MemberID, spread mail.ContentID) mail.MemberID {
	if len(members) == 0 {
		return 0
	}
	return members[int(spread[len(spread)-1])%len(members)]
}

// findShadow returns a new shadow server for a message, which has its content, or zero.
func findShadow(t *tables.Tx, m *tables.Message) mail.MemberID {
	return ChooseShadow(t, m.Primary, m.Content.ID, func(mb tables.Member) bool { return mb.Has(m) })
}

// replaceShadow gives an active message another shadow server. If no member can be the
// shadow server now, the message has none until the periodic command Protect finds one.
func replaceShadow(t *tables.Tx, m *tables.Message) {
	was := m.Shadow
	m.Shadow = findShadow(t, m)
	if m.Shadow != was || m.Shadow == 0 {
		NoteShadow(t, m)
	}
}

// NoteShadow adds the present shadow server to the history of a message, or that it has
// none.
func NoteShadow(t *tables.Tx, m *tables.Message) {
	if m.Shadow == 0 {
		m.NoteBy(m.Primary, t.Now(), tables.EventUnshadowed, "")
		return
	}
	// As in the message tracking of Exchange, one event is for sending the message, and one for receiving it.
	m.NoteBy(m.Primary, t.Now(), tables.EventRedirect, "")
	m.NoteBy(m.Shadow, t.Now(), tables.EventShadow, "")
}
