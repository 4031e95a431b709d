package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// These commands change what the cluster knows about addresses: the directory,
// the settings for next hops, and the cache of recipients verified with mailbox
// servers.

// Directory atomically adds, replaces and removes directory objects.
type Directory struct {
	Domains   []directory.Domain  `cbor:"1,keyasint,omitempty"`
	Mailboxes []directory.Mailbox `cbor:"2,keyasint,omitempty"`
	Groups    []directory.Group   `cbor:"3,keyasint,omitempty"` // each Group.Version is assigned when the command is applied
	Remove    []ObjectName        `cbor:"4,keyasint,omitempty"`
	Force     bool                `cbor:"5,keyasint,omitempty"` // remove objects even if they're in use
	// GroupsAsOf is an optimistic concurrency check. A proposer that removes
	// addresses first searches the groups for them, and the command is rejected
	// if any group has been written since that search. The value is the group
	// write counter (Boundary.LastGroupVersion) at the time of the search, plus
	// one so that zero can disable the check.
	GroupsAsOf uint64 `cbor:"6,keyasint,omitempty"`
	// RejectedImports records failed imports of address lists. The cluster keeps
	// one record per Source. After a successful import, an element with an empty
	// Text deletes that source's record.
	RejectedImports []tables.RejectedImport `cbor:"7,keyasint,omitempty"`
	// Partial marks one of several commands that change both addresses and
	// domains, which the proposer has checked as a whole. It may leave addresses
	// in a domain that can't list them, where they have no effect.
	Partial bool `cbor:"8,keyasint,omitempty"`
	// IfVersion, unless it's zero, rejects the command if the objects that it
	// writes or removes have changed since the proposer read them. It's the sum
	// of their versions (see tables.Tables.VersionOf).
	IfVersion uint64 `cbor:"9,keyasint,omitempty"`

	Applications       []directory.Application `cbor:"10,keyasint,omitempty" format:"2"` // normalized by the proposer
	RemoveApplications []string                `cbor:"11,keyasint,omitempty" format:"2"` // by key
}

// ObjectName identifies a directory object.
type ObjectName struct {
	Kind ops.Object `cbor:"1,keyasint"` // domain, mailbox or group
	Name string     `cbor:"2,keyasint"`
}

// NextHops atomically adds, replaces and removes next hop settings.
type NextHops struct {
	Put       []directory.NextHop `cbor:"1,keyasint,omitempty"`
	Remove    []directory.Addr    `cbor:"2,keyasint,omitempty"` // next hop addresses
	Force     bool                `cbor:"3,keyasint,omitempty"` // remove settings even if queued mail needs them
	IfVersion uint64              `cbor:"4,keyasint,omitempty"` // see Directory.IfVersion
}

// SettingsFile applies a new version of the members' settings file. If any step
// is rejected, none takes effect.
type SettingsFile struct {
	IfRevision uint64 `cbor:"1,keyasint,omitempty"` // the tables.SettingsFile.Revision that Steps is based on
	Content    []byte `cbor:"2,keyasint"`
	Steps      []Step `cbor:"3,keyasint,omitempty"`
}

// Step is a Configure, Directory, NextHops or DatabaseChange command within a
// SettingsFile command.
type Step struct {
	Kind Kind   `cbor:"1,keyasint"`
	Body []byte `cbor:"2,keyasint"` // encoded with tables.Enc
}

// RecipientAnswers caches mailbox servers' replies for recipients that aren't
// in the directory. Rejections are only recorded for recipients that were
// previously accepted.
type RecipientAnswers struct {
	Answers []RecipientAnswer `cbor:"1,keyasint,omitempty"`
	Flush   []string          `cbor:"2,keyasint,omitempty"` // addresses to flush from the cache
	By      string            `cbor:"3,keyasint,omitempty"`
	Reason  string            `cbor:"4,keyasint,omitempty"`
}

// RecipientAnswer is a mailbox server's reply for one recipient.
type RecipientAnswer struct {
	Address   string `cbor:"1,keyasint"`
	Rejection string `cbor:"2,keyasint,omitempty"` // the server's reply; empty if the recipient exists
}
