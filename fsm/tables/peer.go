package tables

import (
	"encoding/hex"
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// This file defines the rows that control access to the cluster: enrolled API
// clients (peers) and join tokens. Both are replicated so that every member
// accepts and rejects the same hosts.

// Peer is an enrolled client of the admin API. The certificate that a client
// presents must match its row's Key and one of the two serial numbers, so
// deleting the row revokes access immediately.
type Peer struct {
	Name   string `cbor:"1,keyasint" json:"name"`
	Serial string `cbor:"3,keyasint" json:"serial"` // serial number of the newest certificate
	// Serial number of the previous certificate, which remains valid in case
	// the client never received the new one.
	PreviousSerial string    `cbor:"4,keyasint,omitempty" json:"previous_serial,omitempty"`
	Joined         mail.Time `cbor:"5,keyasint" json:"joined"`
	Renewed        mail.Time `cbor:"6,keyasint,omitempty" json:"renewed,omitzero"`
	Token          [32]byte  `cbor:"7,keyasint" json:"-"` // hash of the token it joined with
	// The client's role: client, reader, helpdesk, monitor or mailbox.
	Role Role `cbor:"8,keyasint,omitempty" json:"role,omitempty"`
	// Pin (public key hash) of the CA that signed the certificate the client
	// joined with. When a CA rotation finishes, clients that joined under the
	// old CA are removed.
	SigningCA string `cbor:"9,keyasint,omitempty" json:"signing_ca,omitempty"`
	Key       string `cbor:"11,keyasint,omitempty" json:"-"`                    // public key of all its certificates, as base32 DER
	InvitedBy string `cbor:"12,keyasint,omitempty" json:"invited_by,omitempty"` // administrator who created the join token
}

// ClientPrefix is prepended to an API client's name when recording who made a
// change. Unix usernames can't contain a colon, so a client can't impersonate a
// member's local user.
const ClientPrefix = "client:"

// UserSeparator separates a client's name from that of its logged-in user, as
// in "client:web for anna". Client names can't contain it.
const UserSeparator = " for "

// Role determines what a host is allowed to do after joining with a token.
type Role string

// The roles that a token can grant. All but RoleMember are for API clients.
const (
	RoleMember   Role = "member"
	RoleClient   Role = "client"   // same rights as users of a member's local socket
	RoleReader   Role = "reader"   // read-only; no access to message content
	RoleHelpdesk Role = "helpdesk" // can search, retry, and resubmit a mailbox's own mail; no access to content
	RoleMonitor  Role = "monitor"  // can only see cluster health and statistics
	RoleMailbox  Role = "mailbox"  // can only report on database copies; for mailbox servers, where users log in
)

// ClientRoles lists the roles available to API clients.
var ClientRoles = []Role{RoleClient, RoleReader, RoleHelpdesk, RoleMonitor, RoleMailbox}

// IsClient reports whether r is one of ClientRoles.
func (r Role) IsClient() bool { return slices.Contains(ClientRoles, r) }

// HasSerial reports whether serial belongs to the peer's current or previous
// certificate.
func (p *Peer) HasSerial(serial string) bool {
	return serial != "" && (serial == p.Serial || serial == p.PreviousSerial)
}

// Peer looks up an API client by name, ignoring case.
func (t Tables) Peer(name string) (Peer, bool) {
	return load[Peer](t, Tab(tabPeer).Name(name))
}

// Peers iterates over the API clients in name order.
func (t Tables) Peers() iter.Seq[Peer] { return Rows[Peer](t, Tab(tabPeer)) }

// PutPeer adds or replaces an API client.
func (t *Tx) PutPeer(p Peer) { t.Put(Tab(tabPeer).Name(p.Name), p) }

// DeletePeer deletes an API client.
func (t *Tx) DeletePeer(p Peer) { t.Delete(Tab(tabPeer).Name(p.Name)) }

// DeletePeers deletes all API clients.
func (t *Tx) DeletePeers() { t.DeleteRange(Tab(tabPeer), Tab(tabPeer).End()) }

// Token is a join token, which lets a host enroll as a member or API client.
// Only a hash of its secret is stored.
type Token struct {
	Hash     [32]byte      `cbor:"1,keyasint"`
	Role     Role          `cbor:"2,keyasint"`
	Expires  mail.Time     `cbor:"3,keyasint"`
	UsesLeft int           `cbor:"4,keyasint"`
	Replace  mail.MemberID `cbor:"5,keyasint,omitempty"` // member allowed to rejoin with an empty disk
	By       string        `cbor:"6,keyasint,omitempty"` // administrator who created the token
	Shard    Shard         `cbor:"7,keyasint,omitempty"` // group of members whose mail the new member will store
	Witness  bool          `cbor:"8,keyasint,omitempty"` // the new member will vote, but won't accept or deliver mail
}

// ID returns a short identifier for the token that doesn't reveal its secret.
func (k *Token) ID() string { return hex.EncodeToString(k.Hash[:6]) }

// Token looks up a token by the hash of its secret.
func (t Tables) Token(hash [32]byte) (Token, bool) {
	return load[Token](t, Tab(tabToken).Bytes(hash[:]))
}

// Tokens iterates over all tokens.
func (t Tables) Tokens() iter.Seq[Token] { return Rows[Token](t, Tab(tabToken)) }

// PutToken adds or replaces a token.
func (t *Tx) PutToken(k Token) { t.Put(Tab(tabToken).Bytes(k.Hash[:]), k) }

// DeleteToken deletes a token.
func (t *Tx) DeleteToken(k Token) { t.Delete(Tab(tabToken).Bytes(k.Hash[:])) }

// DeleteTokens deletes all tokens.
func (t *Tx) DeleteTokens() { t.DeleteRange(Tab(tabToken), Tab(tabToken).End()) }
