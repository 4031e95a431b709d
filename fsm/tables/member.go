package tables

import (
	"iter"
	"strings"

	"mailraft/internal/mail"
)

// Member is a member's replicated state. It records whether the member is up
// and how much message content it has stored, since content isn't in the Raft
// log. This lets all members agree on who can be assigned a message. Site
// labels the member's location, such as its data center.
//
// The row also tracks the reassignment of the member's mail, so that any leader
// can continue the work. There are two kinds:
//   - A takeover reassigns mail after a failure.
//   - A drain is requested by an administrator, and makes repeated passes over
//     the messages until none refers to the member. The draining member gives
//     up its own active (unfinished) messages with the HandOver command.
//
// A removed member is marked as retired, and keeps its row until nothing refers
// to it.
type Member struct {
	ID     mail.MemberID `cbor:"1,keyasint"`
	Name   string        `cbor:"2,keyasint"`
	Site   string        `cbor:"3,keyasint,omitempty"`
	Addr   string        `cbor:"4,keyasint"`           // cluster address, as host:port
	SMTP   string        `cbor:"5,keyasint,omitempty"` // SMTP address, for display only
	Host   string        `cbor:"6,keyasint,omitempty"` // hostname used in mail
	Serial string        `cbor:"7,keyasint,omitempty"` // certificate serial number
	// Up is set while the leader grants the member leases, which are
	// short-lived permissions to deliver mail. Otherwise, its messages are
	// taken over.
	Up       bool      `cbor:"8,keyasint,omitempty"`
	Draining bool      `cbor:"9,keyasint,omitempty"`  // a drain was requested; stays set once it's complete
	Since    mail.Time `cbor:"10,keyasint,omitempty"` // when Up last changed
	Joined   mail.Time `cbor:"11,keyasint,omitempty"`
	// Complete is the log index up to which the member has stored the content
	// of every message in its shard, except for content that was declared lost.
	//
	// Invariant: it never advances past a message whose content the member
	// hasn't stored. A takeover relies on it to assign messages without
	// querying the member.
	Complete       uint64 `cbor:"12,keyasint,omitempty"`
	Phase          Phase  `cbor:"13,keyasint,omitempty"` // progress of the takeover
	TakeoverCursor []byte `cbor:"14,keyasint,omitempty"` // last index key processed in this phase
	// Token is the hash of the member's join token, kept to recognize a retried
	// join. It's nil for the first member.
	Token     *[32]byte `cbor:"15,keyasint,omitempty" json:"-"`
	RetiredAt mail.Time `cbor:"16,keyasint,omitempty"` // when it became a former member; zero for a current member
	Leaving   bool      `cbor:"17,keyasint,omitempty"` // it will be removed once drained
	DrainedAt mail.Time `cbor:"18,keyasint,omitempty"` // when the drain finished; zero if it hasn't, or if it has resumed
	// Remaining is the number of messages that still referred to the member in
	// the drain's last full pass.
	Remaining       int    `cbor:"19,keyasint,omitempty"`
	RemainingInPass int    `cbor:"20,keyasint,omitempty"` // running count for the current pass
	DrainCursor     []byte `cbor:"21,keyasint,omitempty"` // last message that the current pass examined, or nil
	// HandOverNumber is the sequence number that the next HandOver must carry,
	// and each HandOver increments it. A member that never learned the result
	// of one can send an empty HandOver to use up the number, so that the first
	// can't be applied later.
	HandOverNumber uint64 `cbor:"22,keyasint,omitempty"`
	By             string `cbor:"23,keyasint,omitempty"` // the administrator who requested the drain or removal
	Reason         string `cbor:"24,keyasint,omitempty"`
	// Commit is the highest commit index that the member has reported.
	//
	// Invariant: the member's log extends at least this far. If it comes back
	// with a shorter log, it has lost entries and must not vote until it
	// catches up.
	Commit uint64 `cbor:"25,keyasint,omitempty"`
	Starts uint64 `cbor:"26,keyasint,omitempty"` // highest startup count it has reported; zero if it has never started
	// CompleteActive is like Complete, but only covers active messages.
	CompleteActive uint64 `cbor:"27,keyasint,omitempty"`
	TrustedCA      string `cbor:"28,keyasint,omitempty"` // pin (public key hash) of the newest CA it trusts
	SigningCA      string `cbor:"29,keyasint,omitempty"` // pin of the CA that signed its certificate
	JoinedFrom     string `cbor:"30,keyasint,omitempty"` // network address it joined from
	InvitedBy      string `cbor:"31,keyasint,omitempty"` // the administrator who created its token
	TakenOver      int    `cbor:"32,keyasint,omitempty"` // active messages reassigned in the current or last takeover
	// Key is the public key in all of the member's certificates, as
	// base32-encoded DER. A certificate with this member's ID but a different
	// key is forged.
	Key string `cbor:"33,keyasint,omitempty"`
	// NewSecret is the secret that decrypts the CA key from the last CA
	// rotation. It's encrypted with the public key in Key, so only this member
	// can read it.
	NewSecret []byte `cbor:"34,keyasint,omitempty"`
	// Shard and Witness determine which mail the member stores; see shard.go.
	// They're set by the member's token and never change.
	Shard   Shard `cbor:"35,keyasint,omitempty"`
	Witness bool  `cbor:"36,keyasint,omitempty"`
	// MaintenanceIndex is the log index at which a maintenance drain started,
	// or zero for a full drain. A maintenance drain leaves delivered mail on
	// the member, and doesn't finish until another member of the shard has all
	// the content up to this index.
	MaintenanceIndex uint64 `cbor:"40,keyasint,omitempty"`
	// Lingering is set at the start of a drain, while the member still accepts
	// mail from clients that haven't noticed. The member itself ends this.
	//
	// Invariant: it implies that Draining is set and DrainedAt is zero.
	Lingering bool `cbor:"45,keyasint,omitempty"`
}

// IsRetired reports whether the member has been removed or replaced.
func (m *Member) IsRetired() bool { return m.RetiredAt != 0 }

// InService reports whether the member can be assigned messages, meaning that
// it's up and neither draining nor retired.
func (m *Member) InService() bool { return m.Up && !m.Draining && !m.IsRetired() }

// IsFullyDrained reports whether a drain has moved all mail off the member,
// including delivered mail.
func (m *Member) IsFullyDrained() bool { return m.DrainedAt != 0 && m.MaintenanceIndex == 0 }

// CanDeliver reports whether the member can become a message's primary server.
// A witness can't, because it doesn't connect to mailbox servers.
func (m *Member) CanDeliver() bool { return m.InService() && !m.Witness }

// CanAccept reports whether the member may accept mail from SMTP clients.
func (m *Member) CanAccept() bool { return m.CanDeliver() || m.Lingering && m.Up && !m.IsRetired() }

// Phase is a stage in the takeover of a failed member's messages.
type Phase uint8

// Takeover phases. They run in numeric order, then return to PhaseDone.
const (
	PhaseDone      Phase = 0 // nothing left to take over
	PhasePrimaries Phase = 1 // assigning new owners to its active messages
	PhaseShadows   Phase = 2 // replacing it as the shadow server of active messages
	PhaseHolders   Phase = 3 // reassigning its Safety Net entries and other references; retired members only
)

// MovesActive reports whether the takeover is still reassigning active
// messages, which is the urgent part.
func (p Phase) MovesActive() bool { return p == PhasePrimaries || p == PhaseShadows }

// MemberSettings holds the fields of [Member] that a member reports from its
// local configuration.
type MemberSettings struct {
	SMTP string `cbor:"1,keyasint,omitempty"`
	Host string `cbor:"2,keyasint,omitempty"`
	Site string `cbor:"3,keyasint,omitempty"`
}

// Contact returns the ID@ADDRESS string that other members use to connect to m.
func (m *Member) Contact() string { return m.ID.Contact(m.Addr) }

// Settings returns the settings that the member last reported.
func (m *Member) Settings() MemberSettings {
	return MemberSettings{SMTP: m.SMTP, Host: m.Host, Site: m.Site}
}

// Member looks up a member by ID. It also finds retired members, as long as
// something still refers to them.
func (t Tables) Member(id mail.MemberID) (Member, bool) {
	return load[Member](t, Tab(tabMember).Member(id))
}

// Members iterates over all members in ID order, including retired ones.
func (t Tables) Members() iter.Seq[Member] { return Rows[Member](t, Tab(tabMember)) }

// PutMember writes a member.
func (t *Tx) PutMember(m Member) { t.Put(Tab(tabMember).Member(m.ID), m) }

// DeleteMember deletes a member's row.
func (t *Tx) DeleteMember(id mail.MemberID) { t.Delete(Tab(tabMember).Member(id)) }

// MemberNamed looks up a member by name, ignoring case. It skips retired members.
func (t Tables) MemberNamed(name string) (Member, bool) {
	for m := range t.Members() {
		if !m.IsRetired() && SameName(m.Name, name) {
			return m, true
		}
	}
	return Member{}, false
}

// SameName reports whether two member or database names are equal, ignoring case.
func SameName(a, b string) bool { return strings.EqualFold(a, b) }
