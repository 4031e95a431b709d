package queue

import (
	"cmp"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file chooses a message's shadow server. By default we prefer a member at
// another site, so that losing one site doesn't take out both. Every member has
// to make the same choice, so we break ties using the message's random content
// ID rather than a random number generator.

// ChooseShadow returns a shadow server for a message owned by primary.
// Candidates must be in service, be at a site that shadow-message-preference
// allows, and satisfy qualifies. contentID breaks ties. It returns zero if
// there's no candidate or shadow redundancy is disabled.
func ChooseShadow(t *tables.Tx, primary mail.MemberID, contentID mail.ContentID,
	qualifies func(tables.Member) bool) mail.MemberID {
	if !t.Params().ShadowRedundancyEnabled {
		return 0
	}
	settings := t.Settings()
	return chooseMember(t, primary, contentID, func(m tables.Member) bool {
		return settings.CanShadow(&m, primary) && qualifies(m)
	})
}

// chooseMember returns a member to share responsibility for a message with
// peer, which is the message's primary or shadow server. The result is in
// service, satisfies qualifies and isn't peer, or is zero if there's no such
// member. We prefer a member at a different site from peer, or at the same site
// if shadow-message-preference is local-only.
func chooseMember(t *tables.Tx, peer mail.MemberID, contentID mail.ContentID,
	qualifies func(tables.Member) bool) mail.MemberID {
	settings := t.Settings()
	prefersLocal := settings.Params.ShadowMessagePreference == params.LocalOnly

	var preferred, fallback []mail.MemberID
	for _, m := range settings.Members {
		isCandidate := m.ID != peer && m.InService()
		if !isCandidate || !qualifies(m) {
			continue
		}
		if settings.SameSite(&m, peer) == prefersLocal {
			preferred = append(preferred, m.ID)
		} else {
			fallback = append(fallback, m.ID)
		}
	}
	return cmp.Or(PickMember(preferred, contentID), PickMember(fallback, contentID))
}

// PickMember picks one of several equally suitable members, or returns zero if
// the list is empty. The choice is derived from contentID, so it spreads the
// load but is the same on every member.
func PickMember(members []mail.MemberID, contentID mail.ContentID) mail.MemberID {
	if len(members) == 0 {
		return 0
	}
	return members[int(contentID[len(contentID)-1])%len(members)]
}

// nextShadow returns a member that has m's content and can be its shadow
// server, or zero if there isn't one.
func nextShadow(t *tables.Tx, m *tables.Message) mail.MemberID {
	return ChooseShadow(t, m.Primary, m.Content.ID, func(mb tables.Member) bool { return mb.HasContent(m) })
}

// replaceShadow assigns a new shadow server to an active message. If no member
// qualifies, the message goes without one until a later Protect command finds
// one.
func replaceShadow(t *tables.Tx, m *tables.Message) {
	previous := m.Shadow
	m.Shadow = nextShadow(t, m)
	// Record a failure even if previous is zero, since a takeover clears
	// m.Shadow before calling us.
	if m.Shadow != previous || m.Shadow == 0 {
		RecordShadowEvents(t, m)
	}
}

// RecordShadowEvents records m's current shadow server, or the absence of one, in its
// history.
func RecordShadowEvents(t *tables.Tx, m *tables.Message) {
	if m.Shadow == 0 {
		m.RecordEventBy(m.Primary, t.Now(), tables.EventUnshadowed, "")
		return
	}
	// As in Exchange's message tracking log, both sides get an event:
	// HAREDIRECT for the primary server, which sends the shadow copy, and
	// HARECEIVE (EventHAReceive) for the shadow server, which receives it.
	m.RecordEventBy(m.Primary, t.Now(), tables.EventHARedirect, "")
	m.RecordEventBy(m.Shadow, t.Now(), tables.EventHAReceive, "")
}
