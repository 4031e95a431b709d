package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file defines the types that describe cluster members, and the requests
// for draining and removing members, transferring leadership and creating join
// tokens.

// MemberState indicates whether a member is in service.
type MemberState string

const (
	MemberUp       MemberState = "up"
	MemberDown     MemberState = "down"
	MemberDraining MemberState = "draining" // handing its messages over to other members
	MemberDrained  MemberState = "drained"
	MemberRetired  MemberState = "retired" // removed or replaced, but still referenced by messages
)

// MemberRole is a member's role in the Raft group.
type MemberRole string

// Member roles. The leader is also a voter.
const (
	RoleLeader   MemberRole = "leader"
	RoleVoter    MemberRole = "voter"
	RoleNonVoter MemberRole = "non-voter"
)

// Reachability indicates whether a member is connected to any other. It
// distinguishes a member that appears down because of a single broken link from
// one that no one can reach.
type Reachability string

// Values for [MemberInfo.Reachability].
const (
	Reachable   Reachability = "reachable"
	Unreachable Reachability = "unreachable" // a majority of the voters responded, and none is connected to it
)

// MemberInfo describes a cluster member.
type MemberInfo struct {
	// identifies the member's data directory, so it changes if the disk is
	// replaced; also called the queue database ID
	ID    mail.MemberID `json:"id"`
	Name  string        `json:"name"`
	Site  string        `json:"site,omitempty"`
	Shard int           `json:"shard,omitempty"` // shard number, from 1; members of a shard store the same mail
	// a witness votes, but doesn't accept or deliver mail; it belongs to no
	// shard, but stores mail for any that are short of members
	Witness    bool        `json:"witness,omitempty"`
	Address    string      `json:"address"`        // address that other members connect to
	SMTP       string      `json:"smtp,omitempty"` // SMTP listen address
	Host       string      `json:"host,omitempty"` // hostname
	State      MemberState `json:"state"`          // up, down, draining, drained or retired
	Role       MemberRole  `json:"role"`           // leader, voter or non-voter
	Since      mail.Time   `json:"since,omitzero"` // when the member last started or changed its state
	Joined     mail.Time   `json:"joined,omitzero"`
	JoinedFrom string      `json:"joined_from,omitempty"` // network address that the member joined from
	InvitedBy  string      `json:"invited_by,omitempty"`  // who created its join token, or join-secret:FINGERPRINT
	// the member has all the message content (headers and bodies) it needs up
	// to this log index
	CompleteIndex  uint64          `json:"complete_index"`
	Progress       *MemberProgress `json:"progress,omitempty"`        // omitted if the leader didn't respond
	Refill         *Refill         `json:"refill,omitempty"`          // progress in fetching missing content
	UnreachableFor mail.Duration   `json:"unreachable_for,omitempty"` // how long the member has been unreachable
	// whether any member can reach it: heard if it responded to a status
	// request or another member is connected to it, otherwise unheard; omitted
	// if too few voters responded to tell
	Reachability      Reachability `json:"reachability,omitempty"`
	LastContact       mail.Time    `json:"last_contact,omitzero"`        // when the responding member last heard from it
	Refusal           *Check       `json:"refusal,omitempty"`            // why the member isn't accepting mail
	Drained           mail.Time    `json:"drained,omitzero"`             // when a draining member handed over its last message
	Leaving           bool         `json:"leaving,omitempty"`            // whether the member will be removed once it's drained
	RemainingMessages int          `json:"remaining_messages,omitempty"` // messages still assigned to a draining or retired member
	Notices           []string     `json:"notices,omitempty"`            // unusual conditions, such as a rolled-back disk
	Gap               *Gap         `json:"gap,omitempty"`                // period whose deliveries were lost with the member's disk
	// shared resources that are running short, such as SMTP sessions, and what
	// mailraft is doing about it
	Shortages []string `json:"shortages,omitempty"`
	Problems  []string `json:"problems,omitempty"` // problems reported by the member
	// warnings about mailbox servers that give unusual replies to recipient
	// verification
	VerifyWarnings []string `json:"verify_warnings,omitempty"`

	DiskFree  int64 `json:"disk_free,omitempty"`  // free bytes on the data directory's disk; omitted if unknown
	DiskTotal int64 `json:"disk_total,omitempty"` // size of that disk in bytes
	// number of open SMTP sessions
	Sessions int `json:"smtp_sessions,omitempty"`
}

// MemberProgress is a member's progress, as measured by the leader.
type MemberProgress struct {
	ID            mail.MemberID `json:"id"`
	LastLease     mail.Duration `json:"last_lease"` // time since the leader last renewed its lease (permission to deliver)
	AppliedIndex  uint64        `json:"applied_index"`
	CompleteIndex uint64        `json:"complete_index"`   // the member has all message content up to this log index
	ClockOffset   mail.Duration `json:"clock_offset"`     // absolute difference from the leader's clock
	Format        uint64        `json:"format,omitempty"` // newest log entry format that the member can read
}

// MemberRequest is the body of POST /v1/members/{name}/{op}.
type MemberRequest struct {
	ChangeRequest
	// For remove: skip draining the member. For drain: stop accepting mail at
	// once, even if the other members can't accept it.
	Now bool `json:"now,omitempty"`
	// For remove: the member is expected to be down, so fail without making
	// changes if it's up. Unlike "now", this doesn't skip any checks.
	Dead bool `json:"dead,omitempty"`
	// For remove: the member name, to confirm that mail will be lost or left on
	// only one disk.
	Confirm string `json:"confirm,omitempty"`
	Address string `json:"address,omitempty"` // for set: the new cluster address
	// For remove: the member's disk was stolen. This implies "now", and also
	// removes all tokens and all API clients whose role is "client".
	Compromised bool `json:"compromised,omitempty"`
}

// ClientRequest is the body of POST /v1/clients/{name}/{op}.
type ClientRequest struct {
	ChangeRequest
	// The client's key was stolen. If its role is "client" (full access), all
	// tokens and all other clients with that role are removed too.
	Compromised bool `json:"compromised,omitempty"`
}

// LeaderRequest is the body of POST /v1/leader.
type LeaderRequest struct {
	ChangeRequest
	Member string `json:"member,omitempty"` // name or ID of the new leader; defaults to any eligible member
}

// Leader is the response to POST /v1/leader.
type Leader struct {
	Member string `json:"member"` // name of the new leader
	DryRun bool   `json:"dry_run,omitempty"`
}

// TokenRole determines what a host is allowed to do after joining with a token.
type TokenRole = tables.Role

// Some of the token roles. The "member" role joins the cluster, and the others
// are for API clients: "client" has full access, "mailbox" can only report on
// database copies, and "helpdesk" can search, retry and resubmit mail, but not
// read it. There's also "reader", which is read-only and can't read mail
// either, and "monitor", which only sees health and statistics.
const (
	TokenMember   = tables.RoleMember
	TokenClient   = tables.RoleClient
	TokenMailbox  = tables.RoleMailbox
	TokenHelpdesk = tables.RoleHelpdesk
)

// TokenRequest is the body of POST /v1/tokens.
type TokenRequest struct {
	ChangeRequest
	Role    TokenRole     `json:"role,omitempty"`     // member (default), client, reader, helpdesk, monitor or mailbox
	Replace string        `json:"replace,omitempty"`  // name of a member that is rejoining after losing its disk
	MaxUses int           `json:"max_uses,omitempty"` // number of times the token can be used; defaults to 1
	TTL     mail.Duration `json:"ttl,omitempty"`      // defaults to 1h
	Shard   int           `json:"shard,omitempty"`    // new member's shard, from 1; required if there are several
	Witness bool          `json:"witness,omitempty"`  // join as a witness, which has no shard
	// The replaced member's name, as confirmation. Required if its disk may
	// hold the only copy of any mail.
	Confirm string `json:"confirm,omitempty"`
}

// Token is the response to POST /v1/tokens. The token isn't stored, so it can't
// be retrieved later.
type Token struct {
	Token   string        `json:"token"`
	Role    TokenRole     `json:"role"`
	MaxUses int           `json:"max_uses"`
	TTL     mail.Duration `json:"ttl"`
	// the responding member's cluster address, which the new host can use to join
	Address        string           `json:"address,omitempty"`
	Warning        string           `json:"warning,omitempty"`         // why the replaced member's disk is still needed
	MissingContent []MissingContent `json:"missing_content,omitempty"` // messages whose content isn't on any other member
}

// TokenInfo describes a token that is still valid. It doesn't include the token itself.
type TokenInfo struct {
	ID       string    `json:"id"`
	Role     TokenRole `json:"role"`
	UsesLeft int       `json:"uses_left"` // remaining uses
	Expires  mail.Time `json:"expires"`
	By       string    `json:"by"` // administrator who created the token
}

// Hashes is the response to POST /v1/state/hash, which checks that all members
// have the same replicated state.
type Hashes struct {
	Equal bool         `json:"equal"` // whether all members returned the same hash
	Items []MemberHash `json:"items"`
}

// MemberHash is one member's hash of the replicated state as of a log index.
// All members are asked for the same index.
type MemberHash struct {
	Member string `json:"member"`
	Index  uint64 `json:"index,omitempty"`
	Hash   string `json:"hash,omitempty"`  // hex-encoded SHA-256
	Error  string `json:"error,omitempty"` // why the hash is unavailable
}

// MissingContent is a message whose content has been lost, or exists only on the
// members being removed.
type MissingContent struct {
	ID     mail.ID `json:"id"`
	Sender string  `json:"sender"`
	Size   int64   `json:"size"`
	Active bool    `json:"active"` // whether the message is still awaiting delivery
}

// Gap is a period for which a member lost the mail it had delivered (its
// Primary Safety Net) along with its disk. That mail can still be resubmitted,
// because other members keep copies in their Shadow Safety Nets.
type Gap struct {
	Member string        `json:"member"`
	ID     mail.MemberID `json:"queue_database_id"` // member ID of the lost data directory
	Since  mail.Time     `json:"since,omitzero"`    // when the lost data directory was created
	Until  mail.Time     `json:"until"`             // when it was lost
}

// FormerMember is a member that was removed, replaced or lost. It's no longer
// allowed to connect.
type FormerMember = tables.FormerMember

// ClientInfo describes an API client that has been issued a certificate.
type ClientInfo = tables.Peer

// CanStore reports whether the member is a running voter with enough disk space
// for new mail.
func (m MemberInfo) CanStore() bool {
	isFull := m.Refusal != nil && m.Refusal.Name == CheckDisk
	return m.IsRunning() && m.Role != RoleNonVoter && !isFull
}

// JoinSecretPrefix starts the InvitedBy of a member that joined with the join secret.
const JoinSecretPrefix = tables.JoinSecretPrefix
