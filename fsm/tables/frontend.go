package tables

import (
	"iter"
	"strings"

	"mailraft/internal/mail"
)

// Frontend is a front end, or a client of the API, that may connect. Its certificate
// must have one of the serial numbers in this row, so removing the row shuts it out
// at once. Members need no such row, because former members are recorded instead.
type Frontend struct {
	Name    string    `cbor:"1,keyasint" json:"name"`
	Site    string    `cbor:"2,keyasint,omitempty" json:"site,omitempty"`
	Serial  string    `cbor:"3,keyasint" json:"serial"`                  // serial number of its newest certificate
	Was     string    `cbor:"4,keyasint,omitempty" json:"was,omitempty"` // serial number of the one before; still valid, because the answer with the new one may have been lost
	Joined  mail.Time `cbor:"5,keyasint" json:"joined"`
	Renewed mail.Time `cbor:"6,keyasint,omitempty" json:"renewed,omitzero"`
	Token   [32]byte  `cbor:"7,keyasint" json:"-"` // hash of the token that it joined with
	// Role is one of ClientRoles for an API client, and empty for a front end.
	Role string `cbor:"8,keyasint,omitempty" json:"role,omitempty"`
	// Signer is the pin of the CA that signed its certificate, and Believes that of the
	// newest CA that it trusts. For an API client both are from when it joined.
	Signer   string `cbor:"9,keyasint,omitempty" json:"signer,omitempty"`
	Believes string `cbor:"10,keyasint,omitempty" json:"believes,omitempty"`
}

// The roles of API clients, as in their tokens.
const (
	RoleClient  = "client"  // has the same rights as users of a member's local socket
	RoleReader  = "reader"  // cannot change anything or see message content
	RoleMonitor = "monitor" // sees only the health of the boundary, and numbers
	RoleMailbox = "mailbox" // only reports about database copies; for mailbox servers, which users log in to
)

// ClientRoles are the roles of API clients.
var ClientRoles = []string{RoleClient, RoleReader, RoleMonitor, RoleMailbox}

// Shows reports whether a certificate with this serial number is valid for the front
// end.
func (f *Frontend) Shows(serial string) bool {
	return serial != "" && (serial == f.Serial || serial == f.Was)
}

// Frontend returns a front end or an API client. The case of the name does not
// matter.
func (t Tables) Frontend(name string) (f Frontend, ok bool) {
	ok = t.Load(Tab(tabFrontend).Text(strings.ToLower(name)), &f)
	return f, ok
}

// Frontends iterates over the front ends and API clients by name.
func (t Tables) Frontends() iter.Seq[Frontend] { return Rows[Frontend](t, Tab(tabFrontend)) }

// PutFrontend writes a front end or an API client.
func (t *Tx) PutFrontend(f Frontend) { t.Put(Tab(tabFrontend).Text(strings.ToLower(f.Name)), f) }

// DeleteFrontend deletes a front end or an API client.
func (t *Tx) DeleteFrontend(f Frontend) { t.Delete(Tab(tabFrontend).Text(strings.ToLower(f.Name))) }

// DeleteFrontends deletes all front ends and API clients.
func (t *Tx) DeleteFrontends() { t.DeleteRange(Tab(tabFrontend), Tab(tabFrontend).End()) }

// CountFrontends returns the number of front ends and API clients.
func (t Tables) CountFrontends() (n int) {
	for range t.Scan(Tab(tabFrontend), Tab(tabFrontend).End()) {
		n++
	}
	return n
}

// Token is an invitation for members, front ends or clients to join. Only the hash
// of its secret is stored.
type Token struct {
	Hash    [32]byte      `cbor:"1,keyasint"`
	Role    string        `cbor:"2,keyasint"`
	Until   mail.Time     `cbor:"3,keyasint"`
	Uses    int           `cbor:"4,keyasint"`           // how often it can still be used
	Replace mail.MemberID `cbor:"5,keyasint,omitempty"` // member that may join again with an empty disk
	By      string        `cbor:"6,keyasint,omitempty"` // operator who has created it
}

// Token returns a token by the hash of its secret.
func (t Tables) Token(hash [32]byte) (k Token, ok bool) {
	ok = t.Load(Tab(tabToken).Bytes(hash[:]), &k)
	return k, ok
}

// Tokens iterates over the tokens.
func (t Tables) Tokens() iter.Seq[Token] { return Rows[Token](t, Tab(tabToken)) }

// PutToken writes a token.
func (t *Tx) PutToken(k Token) { t.Put(Tab(tabToken).Bytes(k.Hash[:]), k) }

// DeleteToken deletes a token.
func (t *Tx) DeleteToken(k Token) { t.Delete(Tab(tabToken).Bytes(k.Hash[:])) }

// DeleteTokens deletes all tokens.
func (t *Tx) DeleteTokens() { t.DeleteRange(Tab(tabToken), Tab(tabToken).End()) }
