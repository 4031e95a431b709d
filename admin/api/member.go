package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file has the documents about members, and the orders with which administrators drain and remove members, move
// the leadership, and let new hosts join.

// MemberState shows whether a member can serve now.
type MemberState string

// The states of a member.
const (
	MemberUp       MemberState = "up"
	MemberDown     MemberState = "down"
	MemberDraining MemberState = "draining" // it hands its messages over to other members
	MemberDrained  MemberState = "drained"
	MemberRetired  MemberState = "retired" // it was removed or replaced, but messages still refer to it
)

// MemberRole is the part that a member has in the decisions of the boundary.
type MemberRole string

// The roles of a member. The leader is a voter, too.
const (
	RoleLeader   MemberRole = "leader"
	RoleVoter    MemberRole = "voter"
	RoleNonVoter MemberRole = "non-voter"
)

// MemberReach says whether any member is connected to a member. A member that is down only because one link is cut is heard.
type MemberReach string

// The values of MemberInfo.Reach.
const (
	ReachHeard   MemberReach = "heard"
	ReachUnheard MemberReach = "unheard" // a majority of the voters has replied
)

// MemberInfo describes a member.
type MemberInfo struct {
	ID                mail.MemberID   `json:"id"` // queue database ID, which identifies the member's data directory
	Name              string          `json:"name"`
	Site              string          `json:"site,omitempty"`
	Shard             int             `json:"shard,omitempty"`   // from 1; the members of a shard store the same mail
	Witness           bool            `json:"witness,omitempty"` // it has no shard, and stands in for missing members
	Address           string          `json:"address"`           // cluster address
	SMTP              string          `json:"smtp,omitempty"`    // address of the SMTP listener
	Host              string          `json:"host,omitempty"`    // name of its host
	State             MemberState     `json:"state"`             // up, down, draining, drained, retired
	Role              MemberRole      `json:"role"`              // leader, voter, non-voter
	Since             mail.Time       `json:"since,omitzero"`    // when the member went up or down last
	Joined            mail.Time       `json:"joined,omitzero"`
	JoinedFrom        string          `json:"joined_from,omitempty"`        // network address from which the member joined
	InvitedBy         string          `json:"invited_by,omitempty"`         // operator who created its token
	CompleteIndex     uint64          `json:"complete_index"`               // it has the content of all messages up to this log index
	Progress          *MemberProgress `json:"progress,omitempty"`           // measured by the leader; missing if that does not reply
	Refill            *Refill         `json:"refill,omitempty"`             // progress of fetching missing content
	UnreachableFor    mail.Duration   `json:"unreachable_for,omitempty"`    // how long the member has not replied
	Reach             MemberReach     `json:"reach,omitempty"`              // heard or unheard; missing if too few voters reply to tell
	Contact           mail.Time       `json:"last_contact,omitzero"`        // when the member that replies heard from it last
	Refusal           *Check          `json:"refusal,omitempty"`            // why the member accepts no mail
	Drained           mail.Time       `json:"drained,omitzero"`             // when a member that is being drained had no more messages
	Leaving           bool            `json:"leaving,omitempty"`            // the member is removed when it is drained
	RemainingMessages int             `json:"remaining_messages,omitempty"` // messages that still belong to a draining or retired member
	Notices           []string        `json:"notices,omitempty"`            // unusual conditions, such as a disk that was rolled back
	Gap               *Gap            `json:"gap,omitempty"`                // time whose deliveries it has lost with its disk
	// shortages of shared resources, such as SMTP sessions, and how mailraft handles them
	Shortages []string `json:"shortages,omitempty"`
	Problems  []string `json:"problems,omitempty"` // problems that the member has reported
	// mailbox servers whose answers about recipients are unusual
	VerifyWarnings []string `json:"verify_warnings,omitempty"`

	DiskFree  int64 `json:"disk_free,omitempty"`  // free bytes on the disk of its data directory; 0 if unknown
	DiskTotal int64 `json:"disk_total,omitempty"` // size of that disk in bytes
	Sessions  int   `json:"smtp_sessions,omitempty"`
}

// MemberProgress has the leader's measurements of a member.
type MemberProgress struct {
	ID            mail.MemberID `json:"id"`
	LastLease     mail.Duration `json:"last_lease"` // time since the leader last renewed the member's permission to deliver
	AppliedIndex  uint64        `json:"applied_index"`
	CompleteIndex uint64        `json:"complete_index"`   // the member has the content of all messages up to this log index
	ClockOffset   mail.Duration `json:"clock_offset"`     // difference to the leader's clock, never negative
	Format        uint64        `json:"format,omitempty"` // newest format of log entries that the member's version can read
}

// MemberOrder is the body of POST /v1/members/{name}/{op}.
type MemberOrder struct {
	Order
	// remove: do not drain the member first; drain: begin although the other members cannot accept mail
	Now bool `json:"now,omitempty"`
	// remove: change nothing if the member is running
	Dead    bool   `json:"dead,omitempty"`
	Consent string `json:"consent,omitempty"` // remove: name of the member, to confirm that mail is lost or stays on one disk
	Address string `json:"address,omitempty"` // set: new cluster address
	// remove: a thief has its disk; implies now, and also removes all tokens and all clients of the role client
	Stolen bool `json:"stolen,omitempty"`
}

// PeerOrder is the body of POST /v1/clients/{name}/{op}.
type PeerOrder struct {
	Order
	// a thief has its key; for the role client, this also removes all tokens and all other clients of that role
	Stolen bool `json:"stolen,omitempty"`
}

// LeaderOrder is the body of POST /v1/leader.
type LeaderOrder struct {
	Order
	Member string `json:"member,omitempty"` // name or ID of the next leader; default: any member that can lead
}

// Leader is the reply to a transfer of leadership.
type Leader struct {
	Member string `json:"member"` // name of the new leader
	DryRun bool   `json:"dry_run,omitempty"`
}

// TokenRole is what a host may do after it has joined with a token.
type TokenRole = tables.Role

// The roles that clients treat specially.
const (
	TokenMember   = tables.RoleMember
	TokenClient   = tables.RoleClient
	TokenMailbox  = tables.RoleMailbox
	TokenHelpdesk = tables.RoleHelpdesk
)

// TokenOrder is the body of POST /v1/tokens.
type TokenOrder struct {
	Order
	Role     TokenRole     `json:"role,omitempty"`     // member (the default), client, reader, helpdesk, monitor, mailbox
	Replace  string        `json:"replace,omitempty"`  // name of a member that lost its disk and joins again
	Uses     int           `json:"uses,omitempty"`     // how often the token can be used; default: 1
	Lifetime mail.Duration `json:"lifetime,omitempty"` // default: 1h
	Shard    int           `json:"shard,omitempty"`    // shard of the new member, from 1; required if the boundary has several
	Witness  bool          `json:"witness,omitempty"`  // the new member is a witness, which has no shard
	Consent  string        `json:"consent,omitempty"`  // name of the replaced member; required if some mail may be only on its disk
}

// Token is the reply with a new token. The token is not stored, so it cannot be shown
// again.
type Token struct {
	Token    string        `json:"token"`
	Role     TokenRole     `json:"role"`
	Uses     int           `json:"uses"`
	Lifetime mail.Duration `json:"lifetime"`
	// cluster address of the member that replies, where the new host can join
	Address  string     `json:"address,omitempty"`
	Warning  string     `json:"warning,omitempty"`  // why the disk of the replaced member is still needed
	Unstored []Unstored `json:"unstored,omitempty"` // messages whose content no other member has
}

// TokenInfo describes a token that can still be used. It does not contain the token.
type TokenInfo struct {
	ID    string    `json:"id"`
	Role  TokenRole `json:"role"`
	Uses  int       `json:"uses"` // how often it can still be used
	Until mail.Time `json:"until"`
	By    string    `json:"by"` // operator who created it
}

// Hashes is the reply of POST /v1/state/hash.
type Hashes struct {
	Equal bool         `json:"equal"` // all members replied with the same hash
	Items []MemberHash `json:"items"`
}

// MemberHash is one member's hash of the replicated state.
type MemberHash struct {
	Member string `json:"member"`
	Index  uint64 `json:"index,omitempty"`
	Hash   string `json:"hash,omitempty"`  // SHA-256, hexadecimal
	Error  string `json:"error,omitempty"` // why there is no hash
}

// Unstored is a message whose content is lost, or would be lost with the members that are to
// be removed.
type Unstored struct {
	ID     mail.ID `json:"id"`
	Sender string  `json:"sender"`
	Size   int64   `json:"size"`
	Active bool    `json:"active"` // the message still has to be delivered
}

// Gap is an interval whose delivered mail a member has lost with its disk. The mail is missing from that member's
// Primary Safety Net, but can still be sent again from the Shadow Safety Nets of other members.
type Gap struct {
	Member string        `json:"member"`
	ID     mail.MemberID `json:"queue_database_id"` // queue database ID of the lost data directory
	Since  mail.Time     `json:"since,omitzero"`    // when the lost data directory was created
	Until  mail.Time     `json:"until"`             // when it was lost
}

// Former is a member that was removed, replaced or lost. Its connections are refused.
type Former = tables.FormerMember

// ClientInfo is a client of the API that has a certificate.
type ClientInfo = tables.Peer

// CanStore reports whether the member is a running voter whose disk has room for new mail.
func (m MemberInfo) CanStore() bool {
	isFull := m.Refusal != nil && m.Refusal.Name == CheckDisk
	return m.IsRunning() && m.Role != RoleNonVoter && !isFull
}
