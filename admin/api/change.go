package api

import (
	"mailraft/internal/mail/ops"
)

// Order has the fields that every request for a change may contain. The body of such a request is called an
// order, and embeds this type, so that all changes have a dry run and appear in the audit trail.
type Order struct {
	DryRun bool   `json:"dry_run,omitempty"` // report the change without committing it
	Reason string `json:"reason,omitempty"`  // kept in the events, and shown to other administrators
	By     string `json:"by,omitempty"`      // name of the requester; a client certificate's name replaces it
}

// Common lets generic code reach the Order in any document that embeds it.
func (o *Order) Common() *Order { return o }

// Change is the reply to a request for a change.
type Change struct {
	AsOf                  // the state that the change was planned from
	DryRun   bool         `json:"dry_run"`
	Index    uint64       `json:"index,omitempty"` // log index of the change; 0 if nothing was changed
	Count    int          `json:"count"`           // number of items that were changed, or would be
	Items    []ChangeItem `json:"items"`
	Warnings []string     `json:"warnings,omitempty"`
	// the new parameters delete or return mail at once, so only a dry run works without consent
	NeedsConsent bool `json:"needs_consent,omitempty"`
}

// ChangeItem is one object that a request changes, or skips.
type ChangeItem struct {
	// message, queue, parameter, domain, mailbox, group, next-hop, database, copy, member,
	// ca, client, request, recipient
	Kind ops.Object `json:"kind"`
	Name string     `json:"name"`
	// add, set, remove, retry, suspend, resume, and other operations; "skip" and "none"
	// change nothing
	Action ops.Op `json:"action"`
	From   string `json:"from,omitempty"`   // the object had this value before the change
	To     string `json:"to,omitempty"`     // the object has this value after the change
	Reason string `json:"reason,omitempty"` // why the item is skipped
}
