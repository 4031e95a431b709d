package tables

import (
	"iter"
	"strings"

	"mailraft/internal/mail"
)

// Member is the row of one member. From these rows all members decide alike who can be given a message: who is up, and
// who has the content of which messages, which is not in the Raft log.
//
// The row also has the progress of moving the member's mail to other members, so that any leader can
// continue. That happens after a failure (takeover), or on an operator's order (drain). A removed member
// is retired, and keeps its row until nothing refers to it.
//
// A message is active until all its recipients have an outcome. Its owner is its present primary server. A drain looks
// at messages in passes, until no message names the member. The member gives up the active messages that it owns by
// itself, with the command HandOver.
type Member struct {
	ID       mail.MemberID `cbor:"1,keyasint"`
	Name     string        `cbor:"2,keyasint"`
	Site     string        `cbor:"3,keyasint,omitempty"`
	Addr     string        `cbor:"4,keyasint"`            // cluster port, host:port
	SMTP     string        `cbor:"5,keyasint,omitempty"`  // address where it accepts mail, for display
	Host     string        `cbor:"6,keyasint,omitempty"`  // its host name in mail
	Serial   string        `cbor:"7,keyasint,omitempty"`  // serial number of its certificate
	Up       bool          `cbor:"8,keyasint,omitempty"`  // the leader grants it leases; otherwise its messages are taken over
	Draining bool          `cbor:"9,keyasint,omitempty"`  // an operator has asked it to give its messages to other members
	Since    mail.Time     `cbor:"10,keyasint,omitempty"` // time of the last change of Up
	Joined   mail.Time     `cbor:"11,keyasint,omitempty"`
	// Complete is the log index up to which the member has the content of all messages that it keeps, except for lost
	// content.
	//
	// Invariant: it never passes a message whose content the member has not stored. A takeover gives messages to the member
	// because of this number, without asking.
	Complete       uint64 `cbor:"12,keyasint,omitempty"`
	Phase          Phase  `cbor:"13,keyasint,omitempty"` // progress of the takeover of its messages
	TakeoverCursor []byte `cbor:"14,keyasint,omitempty"` // last index key that the phase has processed
	// Token is the hash of the token that the member joined with. The first member has none.
	Token   *[32]byte `cbor:"15,keyasint,omitempty" json:"-"`
	Retired mail.Time `cbor:"16,keyasint,omitempty"` // it became a former member at this time; zero means that it is a member
	Leaving bool      `cbor:"17,keyasint,omitempty"` // it is removed after it is drained
	Drained mail.Time `cbor:"18,keyasint,omitempty"` // the drain was complete at this time; zero means not yet
	// Remaining counts the messages that still referred to the member in the last complete pass of a drain.
	Remaining       int    `cbor:"19,keyasint,omitempty"`
	RemainingInPass int    `cbor:"20,keyasint,omitempty"` // the current pass has found this many so far
	DrainCursor     []byte `cbor:"21,keyasint,omitempty"` // the current pass continues after this message
	// HandOverNumber is the number that a HandOver must name to be valid. It grows with each one.
	HandOverNumber uint64 `cbor:"22,keyasint,omitempty"`
	By             string `cbor:"23,keyasint,omitempty"` // operator that drains or removes it
	Reason         string `cbor:"24,keyasint,omitempty"`
	// Commit is the highest commit index that the member has reported.
	//
	// Invariant: the member's log reaches this index. A member that returns with a shorter log has forgotten entries, and
	// must not vote until it has caught up.
	Commit uint64 `cbor:"25,keyasint,omitempty"`
	Starts uint64 `cbor:"26,keyasint,omitempty"` // how often its data directory was opened, as reported
	// CompleteActive is like Complete, but only for active messages.
	CompleteActive uint64 `cbor:"27,keyasint,omitempty"`
	TrustedCA      string `cbor:"28,keyasint,omitempty"` // pin of the newest CA that it trusts
	SigningCA      string `cbor:"29,keyasint,omitempty"` // pin of the CA that signed its certificate
	JoinedFrom     string `cbor:"30,keyasint,omitempty"` // network address from which it joined
	InvitedBy      string `cbor:"31,keyasint,omitempty"` // operator who created its token
	TakenOver      int    `cbor:"32,keyasint,omitempty"` // active messages that got another owner in the current or last takeover
	// Key is the public key in all certificates of the member. A certificate with its ID and another key is forged.
	Key string `cbor:"33,keyasint,omitempty"`
	// NewSecret opens the key of the CA from the last rotation. It is encrypted for Key.
	NewSecret []byte `cbor:"34,keyasint,omitempty"`
	// Shard and Witness say which mail the member stores; see shard.go. They come from its token, and never change.
	Shard   Shard `cbor:"35,keyasint,omitempty"`
	Witness bool  `cbor:"36,keyasint,omitempty"`
	// MaintenanceIndex is the log index at which a drain began that leaves the delivered mail with the member.
	// It is zero for a drain that moves all mail.
	MaintenanceIndex uint64 `cbor:"40,keyasint,omitempty"`
}

// InService reports whether the member can be given messages: it is up, and is not being
// drained or removed.
func (m *Member) InService() bool { return m.Up && !m.Draining && m.Retired == 0 }

// IsEmptied reports whether a drain has moved all mail away from the member, including the delivered mail.
func (m *Member) IsEmptied() bool { return m.Drained != 0 && m.MaintenanceIndex == 0 }

// CanDeliver reports whether the member can become the primary server of a message. A witness never can, because
// it does not connect to mailbox servers.
func (m *Member) CanDeliver() bool { return m.InService() && !m.Witness }

// Phase is the progress of the takeover from a member that is down.
type Phase uint8

// The phases, in their order.
const (
	PhaseDone      Phase = 0 // nothing is left to take over
	PhasePrimaries Phase = 1 // its active messages get another owner
	PhaseShadows   Phase = 2 // active messages that it shadowed get another shadow server
	PhaseHolders   Phase = 3 // only if retired: its Safety Net entries and all other references get another member
)

// MovesActive reports whether the takeover is still moving active messages, which must not wait.
func (p Phase) MovesActive() bool { return p == PhasePrimaries || p == PhaseShadows }

// MemberSettings is what a member reports from its own configuration.
type MemberSettings struct {
	SMTP string `cbor:"1,keyasint,omitempty"` // address where it accepts mail
	Host string `cbor:"2,keyasint,omitempty"` // its host name in mail
	Site string `cbor:"3,keyasint,omitempty"`
}

// Contact returns the text by which other members call this member.
func (m *Member) Contact() string { return m.ID.Contact(m.Addr) }

// Settings returns what the member has reported last.
func (m *Member) Settings() MemberSettings {
	return MemberSettings{SMTP: m.SMTP, Host: m.Host, Site: m.Site}
}

// Member returns a member. A retired one has a row as long as anything refers to it.
func (t Tables) Member(id mail.MemberID) (Member, bool) {
	return load[Member](t, Tab(tabMember).Mem(id))
}

// Members iterates over the members, including retired ones, by ID.
func (t Tables) Members() iter.Seq[Member] { return Rows[Member](t, Tab(tabMember)) }

// PutMember writes a member.
func (t *Tx) PutMember(m Member) { t.Put(Tab(tabMember).Mem(m.ID), m) }

// DeleteMember deletes the row of a member.
func (t *Tx) DeleteMember(id mail.MemberID) { t.Delete(Tab(tabMember).Mem(id)) }

// MemberNamed returns the member with a name, or false if there is none. It ignores
// retired members, and the case of the name.
func (t Tables) MemberNamed(name string) (Member, bool) {
	for m := range t.Members() {
		if m.Retired == 0 && SameName(m.Name, name) {
			return m, true
		}
	}
	return Member{}, false
}

// SameName compares names of members or databases. Their case does not matter.
func SameName(a, b string) bool { return strings.EqualFold(a, b) }
