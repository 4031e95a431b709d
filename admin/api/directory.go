package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// The directory decides which recipients are accepted, and where their mail goes. This file has the documents
// with which clients query, change, export and import it.

// The objects of the directory and the copies of databases have the same JSON in the API and
// in files.
type (
	Domain       = directory.Domain
	Mailbox      = directory.Mailbox
	AddressGroup = directory.Group
	NextHop      = directory.NextHop
	Copy         = tables.Copy
)

// The kinds of domains.
const (
	Accepted = directory.Accepted
	Relay    = directory.Relay
)

// Resolution describes the recipients and destinations of an address.
type Resolution struct {
	Original string      `json:"original"` // address that was asked for
	Address  string      `json:"address"`  // recipient after aliases and groups
	Kind     string      `json:"kind"`     // mailbox, relay, failed
	Database string      `json:"database,omitempty"`
	NextHop  string      `json:"next_hop,omitempty"`
	Via      []string    `json:"via,omitempty"`   // groups that the recipient is a member of
	Reply    *mail.Reply `json:"reply,omitempty"` // why delivery fails
	RCPT     *mail.Reply `json:"rcpt,omitempty"`  // reply that a client without permission to relay gets for RCPT
	// last answer of the mailbox server about a recipient that the directory does not list; only if the
	// domain is verified
	Server *ServerAnswers `json:"server,omitempty"`
}

// ServerAnswers describes the last answer of a mailbox server about a recipient.
type ServerAnswers struct {
	Since    mail.Time `json:"known_since,omitzero"` // when the server accepted the recipient first
	Accepted mail.Time `json:"accepted,omitzero"`    // when it accepted the recipient last, with an accuracy of a day
	Refused  mail.Time `json:"refused,omitzero"`     // since when it refuses a recipient that it has accepted before
	Refusal  string    `json:"refusal,omitempty"`
	Last     string    `json:"last,omitempty"`     // last answer that the replying member has got in the last hours
	LastTime mail.Time `json:"last_time,omitzero"` // time of that answer
}

// RecipientsOrder is the body of POST /v1/recipients/forget.
type RecipientsOrder struct {
	Order
	Addresses []string `json:"addresses"`
}

// DirectoryOrder is the body of POST /v1/directory. It adds, changes and removes objects.
// Mode "add" refuses objects that exist with other settings, and "set" refuses objects that do not exist.
// Without a mode both are allowed.
type DirectoryOrder struct {
	Order
	Mode      ops.Op         `json:"mode,omitempty"`
	Domains   []Domain       `json:"domains,omitempty"`
	Mailboxes []Mailbox      `json:"mailboxes,omitempty"`
	Groups    []AddressGroup `json:"groups,omitempty"`
	NextHops  []NextHop      `json:"next_hops,omitempty"`
	Remove    []ObjectName   `json:"remove,omitempty"`
	Force     bool           `json:"force,omitempty"` // also remove objects that are in use
}

// ObjectName names an object to remove from the directory.
type ObjectName struct {
	Kind ops.Object `json:"kind"` // domain, mailbox, group, next-hop
	Name string     `json:"name"`
}

// Document has the settings of a boundary in one file, for export and import. If a list is missing, an import
// leaves that kind of objects alone.
type Document struct {
	Parameters map[string]string  `json:"parameters"` // values by name
	Databases  []DocumentDatabase `json:"databases"`
	Domains    []Domain           `json:"domains"`
	Mailboxes  []DocumentMailbox  `json:"mailboxes"`
	Groups     []DocumentGroup    `json:"groups"`
	NextHops   []NextHop          `json:"next_hops"`
}

// DocumentDatabase is a database in a file. The file does not determine which copy is
// active, whether activation is suspended, or up to which time a copy is complete.
type DocumentDatabase struct {
	Name        string  `json:"name"`
	Verify      *bool   `json:"verify,omitempty"`       // if it is missing, an import keeps the present setting
	TestMailbox *string `json:"test_mailbox,omitempty"` // if it is missing, an import keeps the present setting
	Copies      []Copy  `json:"copies"`
}

// DocumentMailbox is a mailbox in a file. If aliases are missing or null, an import keeps
// the existing ones. An empty list removes them. If the database is missing, the mailbox stays
// in its database, and a new one gets that of its domain.
type DocumentMailbox struct {
	Address  string   `json:"address"`
	Database string   `json:"database,omitempty"`
	Aliases  []string `json:"aliases"`
}

// DocumentGroup is a group in a file.
type DocumentGroup struct {
	Address string   `json:"address"`
	Members []string `json:"members"`
}

// ExportedDocument is the reply to an export.
type ExportedDocument struct {
	AsOf
	Document
}

// ImportOrder is the body of POST /v1/import.
type ImportOrder struct {
	Order
	Document Document `json:"document"`
	// Name of the list from which the document was made. The import then removes mailboxes and
	// groups that earlier imports with this name have added, and that the document does not contain.
	// It does not change what others have added. Without a source, only prune removes objects.
	Source string `json:"source,omitempty"`
	// Database of new mailboxes for which the document names none. If it is missing, they get that of
	// their domain. Existing mailboxes stay in their database.
	Database string `json:"database,omitempty"`
	// Also remove or move many addresses, or the unlisted addresses of a domain, give a copy
	// another address, remove members of groups, and replace what others have added.
	Force bool `json:"force,omitempty"`
	// Remove the objects that the document lacks, and reset such parameters. Otherwise they are named in warnings.
	// Addresses that only imports with a source have added stay.
	Prune bool `json:"prune,omitempty"`
	// Name of the boundary, to accept that the new parameters delete or return mail at once.
	Consent string `json:"consent,omitempty"`
	// The document has all recipients of its domains. If they are relay domains, the first import of the source sets has_list.
	ListsRecipients bool `json:"lists_recipients,omitempty"`
	// An import with a source leaves out addresses whose domains cannot have any, and warns of them.
	SkipForeign bool `json:"skip_foreign,omitempty"`
}
