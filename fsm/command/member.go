package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// These commands follow a member through its life: it joins with a token, goes down and comes up, may be
// drained, which moves all its mail to other members, and is removed.

// TokenAdd creates an invitation to join. The state contains only the hash of the
// token.
type TokenAdd struct {
	Hash [32]byte    `cbor:"1,keyasint"`
	Role tables.Role `cbor:"2,keyasint"`
	// The token is valid until Until, and for Uses hosts.
	Until mail.Time `cbor:"3,keyasint"`
	Uses  int       `cbor:"4,keyasint"`
	// Replace is the name of a member that has lost its disk and joins again.
	Replace string `cbor:"5,keyasint,omitempty"`
	By      string `cbor:"6,keyasint,omitempty"` // operator who has created it
	Reason  string `cbor:"7,keyasint,omitempty"` // only for the events of the boundary
	Revoke  bool   `cbor:"8,keyasint,omitempty"` // delete the token with this hash instead
	// Shard and Witness are those of the new member. With Replace, they are taken from the replaced member instead.
	Shard   tables.Shard `cbor:"9,keyasint,omitempty"`
	Witness bool         `cbor:"10,keyasint,omitempty"`
}

// MemberAdd adds a member that has presented a token. The member is down until
// MemberUp.
type MemberAdd struct {
	Member tables.Member `cbor:"1,keyasint"`
	Token  [32]byte      `cbor:"2,keyasint"` // the member's token has this hash
}

// MemberChange is the body of MemberDown, MemberUp and Takeover. Takeover gives some messages of a failed
// or drained member to other members.
type MemberChange struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Rows   int           `cbor:"2,keyasint,omitempty"` // Takeover looks at no more than this many messages
	// Addr is the cluster address, for MemberUp. If it is empty, SMTP, Host and Site are ignored, too.
	Addr string `cbor:"3,keyasint,omitempty"`
	SMTP string `cbor:"4,keyasint,omitempty"` // MemberUp sets the address for SMTP clients
	Host string `cbor:"5,keyasint,omitempty"` // MemberUp sets the host name in mail
	Site string `cbor:"6,keyasint,omitempty"` // MemberUp sets it
	Term uint64 `cbor:"7,keyasint,omitempty"` // for MemberDown, the leader of this term has decided it
}

// MemberSet changes the cluster address of a member, which is then also changed in
// Raft's configuration. A member proposes it to report changes in its configuration
// file.
type MemberSet struct {
	Member   mail.MemberID          `cbor:"1,keyasint"`
	Addr     string                 `cbor:"2,keyasint"` // empty: keep the address
	By       string                 `cbor:"3,keyasint,omitempty"`
	Reason   string                 `cbor:"4,keyasint,omitempty"`
	Settings *tables.MemberSettings `cbor:"5,keyasint,omitempty"` // properties that the member reports
}

// Drain starts or stops draining a member.
type Drain struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Stop   bool          `cbor:"2,keyasint,omitempty"` // the drain ends, and the member is in service again
	By     string        `cbor:"3,keyasint,omitempty"`
	Reason string        `cbor:"4,keyasint,omitempty"`
}

// HandOver gives messages of a running member to other members. Only the owner of
// the messages proposes it, and it does not deliver them meanwhile.
type HandOver struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	IDs    []mail.ID     `cbor:"2,keyasint,omitempty"`
	// Number is the value of Member.HandOverNumber that the draining member has read. Each HandOver increases that
	// counter, and is refused if Number is outdated. If the member does not learn the result of a HandOver, the
	// command may still be applied later. So the member may deliver those messages again only after it has seen a
	// later HandOver applied, which makes the earlier one invalid.
	Number uint64 `cbor:"3,keyasint,omitempty"`
	// To lists the members that may get the messages. Only a draining member may leave it empty, to allow all.
	To []mail.MemberID `cbor:"4,keyasint,omitempty"`
	// Queue is set if the owner cannot reach this destination. Then only its recipients become due.
	Queue mail.QueueKey `cbor:"5,keyasint,omitempty"`
}

// MemberRemove removes a member from the boundary. It is drained first, unless Now is set.
type MemberRemove struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Now    bool          `cbor:"2,keyasint,omitempty"`
	By     string        `cbor:"3,keyasint,omitempty"`
	Reason string        `cbor:"4,keyasint,omitempty"`
	Stolen bool          `cbor:"5,keyasint,omitempty"` // with Now: a thief has its disk
}
