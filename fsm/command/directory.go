package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// These commands change what the cluster knows about addresses: the directory, which says where the mail
// for an address goes, the settings for passing mail to other servers (next hops), and the answers of
// mailbox servers about recipients.

// Directory adds, replaces and removes objects of the directory, all or none.
type Directory struct {
	Domains   []directory.Domain  `cbor:"1,keyasint,omitempty"`
	Mailboxes []directory.Mailbox `cbor:"2,keyasint,omitempty"`
	Groups    []directory.Group   `cbor:"3,keyasint,omitempty"` // their versions are assigned when the command is applied
	Remove    []ObjectName        `cbor:"4,keyasint,omitempty"`
	Force     bool                `cbor:"5,keyasint,omitempty"` // also remove objects that are in use
	// GroupsAsOf protects the proposer's search of all groups for removed addresses: the change is refused if
	// a group was written since. It is Boundary.LastGroupVersion at the time of the search, plus one. Zero
	// turns the check off.
	GroupsAsOf uint64 `cbor:"6,keyasint,omitempty"`
	// Refused records imports that need the consent of an administrator. An element without a text records
	// that the import was successful.
	Refused []tables.ImportRefusal `cbor:"7,keyasint,omitempty"`
}

// ObjectName names an object to remove.
type ObjectName struct {
	Kind ops.Object `cbor:"1,keyasint"` // domain, mailbox, group
	Name string     `cbor:"2,keyasint"`
}

// NextHops adds, replaces and removes settings of next hops, all or none.
type NextHops struct {
	Put    []directory.NextHop `cbor:"1,keyasint,omitempty"`
	Remove []string            `cbor:"2,keyasint,omitempty"` // addresses
	Force  bool                `cbor:"3,keyasint,omitempty"` // also remove settings that queued mail needs
}

// RecipientAnswers records what mailbox servers have answered about recipients that the directory does
// not list. Refusals count only for recipients that were accepted before.
type RecipientAnswers struct {
	Answers []RecipientAnswer `cbor:"1,keyasint,omitempty"`
	Forget  []string          `cbor:"2,keyasint,omitempty"` // addresses whose answers an operator discards
	By      string            `cbor:"3,keyasint,omitempty"`
	Reason  string            `cbor:"4,keyasint,omitempty"`
}

// RecipientAnswer is the answer about one recipient.
type RecipientAnswer struct {
	Address string `cbor:"1,keyasint"`
	Refusal string `cbor:"2,keyasint,omitempty"` // reply of the server; empty: the recipient exists
}
