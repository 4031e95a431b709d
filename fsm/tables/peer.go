package tables

import (
	"encoding/hex"
	"iter"
	"slices"

	"mailraft/internal/mail"
)

// This file stores who may connect to the cluster: the peers that have joined, and the tokens with which
// hosts may join. Both are replicated, so that every member admits and refuses the same hosts.

// Peer is a client of the admin API that may connect. Its certificate
// must have the key and one of the serial numbers in this row, so removing the row shuts it out at once.
type Peer struct {
	Name   string `cbor:"1,keyasint" json:"name"`
	Serial string `cbor:"3,keyasint" json:"serial"` // serial number of its newest certificate
	// Serial number of the certificate before. It is still valid, because the answer with the new one may have
	// been lost.
	PreviousSerial string    `cbor:"4,keyasint,omitempty" json:"previous_serial,omitempty"`
	Joined         mail.Time `cbor:"5,keyasint" json:"joined"`
	Renewed        mail.Time `cbor:"6,keyasint,omitempty" json:"renewed,omitzero"`
	Token          [32]byte  `cbor:"7,keyasint" json:"-"` // hash of the token that it joined with
	// Role is one of ClientRoles.
	Role Role `cbor:"8,keyasint,omitempty" json:"role,omitempty"`
	// SigningCA is the pin of the CA that signed the certificate with which it joined.
	SigningCA string `cbor:"9,keyasint,omitempty" json:"signing_ca,omitempty"`
	Key       string `cbor:"11,keyasint,omitempty" json:"-"`                    // public key in all its certificates
	InvitedBy string `cbor:"12,keyasint,omitempty" json:"invited_by,omitempty"` // operator who created its token
}

// ClientPrefix stands before the name of an API client wherever the client is recorded as the operator. The name of a
// Unix user cannot contain a colon, so a client cannot pass for a user on a member.
const ClientPrefix = "client:"

// ForUser separates the name of a client from the name of its logged-in user, such as "client:web for anna".
// The name of a client cannot contain it.
const ForUser = " for "

// Role is what a host may do after it has joined with a token.
type Role string

// The roles of tokens. All except the first are for API clients.
const (
	RoleMember   Role = "member"
	RoleClient   Role = "client"   // has the same rights as users of a member's local socket
	RoleReader   Role = "reader"   // cannot change anything or see message content
	RoleHelpdesk Role = "helpdesk" // searches, retries, and sends the mail of a mailbox to it again; cannot see content
	RoleMonitor  Role = "monitor"  // sees only the health of the boundary, and numbers
	RoleMailbox  Role = "mailbox"  // only reports about database copies; for mailbox servers, which users log in to
)

// ClientRoles are the roles of API clients.
var ClientRoles = []Role{RoleClient, RoleReader, RoleHelpdesk, RoleMonitor, RoleMailbox}

// IsClient reports whether the role is for an API client.
func (r Role) IsClient() bool { return slices.Contains(ClientRoles, r) }

// HasSerial reports whether a certificate with this serial number is valid for the peer.
func (p *Peer) HasSerial(serial string) bool {
	return serial != "" && (serial == p.Serial || serial == p.PreviousSerial)
}

// Peer returns an API client. The case of the name does not
// matter.
func (t Tables) Peer(name string) (Peer, bool) {
	return load[Peer](t, Tab(tabPeer).Name(name))
}

// Peers iterates over the API clients by name.
func (t Tables) Peers() iter.Seq[Peer] { return Rows[Peer](t, Tab(tabPeer)) }

// PutPeer writes an API client.
func (t *Tx) PutPeer(f Peer) { t.Put(Tab(tabPeer).Name(f.Name), f) }

// DeletePeer deletes an API client.
func (t *Tx) DeletePeer(f Peer) { t.Delete(Tab(tabPeer).Name(f.Name)) }

// DeletePeers deletes all API clients.
func (t *Tx) DeletePeers() { t.DeleteRange(Tab(tabPeer), Tab(tabPeer).End()) }

// Token is an invitation for members or clients to join. Only the hash
// of its secret is stored.
type Token struct {
	Hash    [32]byte      `cbor:"1,keyasint"`
	Role    Role          `cbor:"2,keyasint"`
	Until   mail.Time     `cbor:"3,keyasint"`           // the token expires at this time
	Uses    int           `cbor:"4,keyasint"`           // how often it can still be used
	Replace mail.MemberID `cbor:"5,keyasint,omitempty"` // member that may join again with an empty disk
	By      string        `cbor:"6,keyasint,omitempty"` // operator who has created it
	Shard   Shard         `cbor:"7,keyasint,omitempty"` // the new member joins this shard
	Witness bool          `cbor:"8,keyasint,omitempty"` // the new member is a witness
}

// ID returns a short name for the token, from which its secret cannot be computed.
func (k *Token) ID() string { return hex.EncodeToString(k.Hash[:6]) }

// Token returns a token by the hash of its secret.
func (t Tables) Token(hash [32]byte) (Token, bool) {
	return load[Token](t, Tab(tabToken).Bytes(hash[:]))
}

// Tokens iterates over the tokens.
func (t Tables) Tokens() iter.Seq[Token] { return Rows[Token](t, Tab(tabToken)) }

// PutToken writes a token.
func (t *Tx) PutToken(k Token) { t.Put(Tab(tabToken).Bytes(k.Hash[:]), k) }

// DeleteToken deletes a token.
func (t *Tx) DeleteToken(k Token) { t.Delete(Tab(tabToken).Bytes(k.Hash[:])) }

// DeleteTokens deletes all tokens.
func (t *Tx) DeleteTokens() { t.DeleteRange(Tab(tabToken), Tab(tabToken).End()) }
