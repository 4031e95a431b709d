package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// The directory determines which recipients are accepted and where their mail
// is delivered. This file defines the types used to query, change, export and
// import it.

// Directory entries and database copies use the same JSON in the API as in
// exported files.
type (
	Domain       = directory.Domain
	Mailbox      = directory.Mailbox
	AddressGroup = directory.Group
	NextHop      = directory.NextHop
	Application  = directory.Application
	SenderRoute  = directory.SenderRoute
	Copy         = tables.Copy
)

// Domain kinds. Mail for an Accepted domain is delivered to our mailbox
// databases. Mail for a Relay domain is passed on to another server, its next
// hop. So is mail for an Outgoing domain, but only from clients that may relay.
const (
	Accepted = directory.Accepted
	Relay    = directory.Relay
	Outgoing = directory.Outgoing
)

// Resolution describes a recipient that an address resolves to, and where its
// mail would be delivered.
type Resolution struct {
	Original string         `json:"original"` // address that was looked up
	Address  string         `json:"address"`  // recipient after expanding aliases and groups
	Kind     string         `json:"kind"`     // mailbox, relay or failed
	Database string         `json:"database,omitempty"`
	NextHop  directory.Addr `json:"next_hop,omitempty"`
	Via      []string       `json:"via,omitempty"`   // groups through which the recipient was reached
	Reply    *mail.Reply    `json:"reply,omitempty"` // why delivery would fail
	RCPT     *mail.Reply    `json:"rcpt,omitempty"`  // reply to the SMTP RCPT command for a client without relay permission
	// What the mailbox server has reported about the recipient. Only included
	// if the recipient isn't in the directory and its domain is verified,
	// meaning that mailraft asks the mailbox server about unlisted recipients.
	Server *RecipientVerification `json:"server,omitempty"`
}

// RecipientVerification holds the latest results of verifying a recipient with
// its mailbox server.
type RecipientVerification struct {
	Since    mail.Time `json:"known_since,omitzero"` // when the server first accepted the recipient
	Accepted mail.Time `json:"accepted,omitzero"`    // when the server last accepted it, to within a day
	Refused  mail.Time `json:"refused,omitzero"`     // when the server started rejecting it after having accepted it
	// The reply with which the server rejected it.
	Refusal string `json:"refusal,omitempty"`
	// The latest reply from the mailbox server, if this member received one in
	// the past few hours.
	Last     string    `json:"last,omitempty"`
	LastTime mail.Time `json:"last_time,omitzero"` // time of the latest reply
}

// RecipientsRequest is the body of POST /v1/recipients/flush-cache, which clears the
// cached verification results for the given addresses.
type RecipientsRequest struct {
	ChangeRequest
	Addresses []string `json:"addresses"`
}

// DirectoryRequest is the body of POST /v1/directory, which adds, updates and
// removes directory entries. In "add" mode, it fails if an entry already exists
// with different settings. In "set" mode, it fails if an entry doesn't exist.
// Without a mode, entries are created or updated as needed.
type DirectoryRequest struct {
	ChangeRequest
	Mode         ops.Op         `json:"mode,omitempty"`
	Domains      []Domain       `json:"domains,omitempty"`
	Mailboxes    []Mailbox      `json:"mailboxes,omitempty"`
	Groups       []AddressGroup `json:"groups,omitempty"`
	NextHops     []NextHop      `json:"next_hops,omitempty"`
	Applications []Application  `json:"applications,omitempty"`
	Remove       []ObjectName   `json:"remove,omitempty"`
	Force        bool           `json:"force,omitempty"` // remove entries that are in use, or stop accepting unlisted addresses
	// For a request that replaces a single entry: fail unless the entry still
	// has this version.
	IfVersion string `json:"if_version,omitempty"`
}

// ObjectName identifies a directory entry to remove.
type ObjectName struct {
	Kind ops.Object `json:"kind"` // domain, mailbox, group, next-hop or application
	Name string     `json:"name"`
}

// Document is a cluster's configuration in the file format used for export and
// import. If a list is omitted, an import leaves objects of that kind
// unchanged.
type Document struct {
	Parameters map[string]string  `json:"parameters"` // parameter values by name
	Databases  []DocumentDatabase `json:"databases"`
	Domains    []Domain           `json:"domains"`
	Mailboxes  []DocumentMailbox  `json:"mailboxes"`
	Groups     []DocumentGroup    `json:"groups"`
	NextHops   []NextHop          `json:"next_hops"`
	// An export omits this list if it's empty, so that version 0.9.0 can import the file.
	Applications []Application `json:"applications,omitzero"`
}

// DocumentDatabase is a database in an exported or imported file. The file
// doesn't control which copy is active, whether activation is suspended, or the
// copies' data-through times.
type DocumentDatabase struct {
	Name string `json:"name"`
	// Whether to ask the mailbox server about recipients that aren't in the
	// directory. Omit to keep the current setting on import.
	Verify *bool `json:"verify,omitempty"`
	// The address that receives a test message when a copy seems unable to
	// store mail. Omit to keep the current setting on import.
	TestMailbox *string `json:"test_mailbox,omitempty"`
	Copies      []Copy  `json:"copies"`
}

// DocumentMailbox is a mailbox in an exported or imported file. On import,
// existing aliases are kept if aliases is omitted or null, and removed if it's
// an empty list. If database is omitted, an existing mailbox stays where it is
// and a new one goes in its domain's database.
type DocumentMailbox struct {
	Address  string   `json:"address"`
	Database string   `json:"database,omitempty"`
	Aliases  []string `json:"aliases"`
	// In an export, the address lists that supplied the mailbox and can remove it.
	Sources []directory.Source `json:"sources,omitempty"`
}

// DocumentGroup is a group in an exported or imported file.
type DocumentGroup struct {
	Address string   `json:"address"`
	Members []string `json:"members"`
	Sources []string `json:"sources,omitempty"` // in an export, the address lists that supplied the group and can remove it
	Mailbox *Mailbox `json:"mailbox,omitempty"` // in an export, the mailbox to restore when the group stops forwarding its mail
}

// ExportedDocument is the response to GET /v1/directory.
type ExportedDocument struct {
	AsOf
	Document
}

// ImportRequest is the body of POST /v1/import.
type ImportRequest struct {
	ChangeRequest
	Document Document `json:"document"`
	// A name for the external list that the document was generated from, so
	// that repeated imports can keep the directory in sync with that list. The
	// import removes mailboxes and groups that were added by earlier imports
	// from the same source but are no longer in the document. Entries added in
	// other ways aren't changed. Without a source, nothing is removed unless
	// prune is set.
	Source string `json:"source,omitempty"`
	// Database for new mailboxes that don't specify one. Defaults to their
	// domain's database. Existing mailboxes aren't moved.
	Database string `json:"database,omitempty"`
	// Allow risky changes: removing or moving many addresses, rejecting or
	// rerouting mail that a domain accepts for addresses not in the directory,
	// changing a copy's address, removing group members, and replacing entries
	// that were added in other ways.
	Force bool `json:"force,omitempty"`
	// Remove objects and reset parameters that aren't in the document, instead
	// of just warning about them. Addresses that were only added by imports
	// with a source are kept.
	Prune bool `json:"prune,omitempty"`
	// The cluster name, to confirm new parameters that would immediately delete
	// or bounce mail.
	Confirm string `json:"confirm,omitempty"`
	// Whether the document lists every recipient in its domains. If so, the
	// first import from this source sets listed_only on any relay domains among
	// them, which means that the directory lists their recipients, as a backup
	// MX needs.
	ListsRecipients bool `json:"lists_recipients,omitempty"`
	// For an import with a source: if an address is in a domain that can't have
	// directory entries, such as an external domain, skip it with a warning
	// instead of failing.
	SkipForeign bool `json:"skip_foreign,omitempty"`
	// For an import with a source: addresses that are in the source's file, but
	// were left out of the document because their entries are unsupported.
	// Removing one of them requires force.
	Skipped []string `json:"skipped,omitempty"`
	// Whether the client failed to read or parse the source's file. If so, the
	// import fails, and the status reports it.
	Unreadable bool `json:"unreadable,omitempty"`
}
