package api

import (
	"mailraft/internal/mail/ops"
)

// ChangeRequest holds the fields common to all requests that make changes.
// Their bodies embed it, so every change supports a dry run and appears in the
// audit trail.
type ChangeRequest struct {
	DryRun bool   `json:"dry_run,omitempty"` // report what would change without committing it
	Reason string `json:"reason,omitempty"`  // recorded in the event log for other administrators to see
	By     string `json:"by,omitempty"`      // requester's name; overridden by the name in a client certificate
}

// Common returns r. It gives generic code access to the ChangeRequest embedded
// in any request body.
func (r *ChangeRequest) Common() *ChangeRequest { return r }

// Change is the response to a request that makes changes.
type Change struct {
	AsOf                  // version of the cluster's state that the change was planned against
	DryRun   bool         `json:"dry_run"`
	Index    uint64       `json:"index,omitempty"` // Raft log index of the change; omitted if nothing changed
	Count    int          `json:"count"`           // number of items changed, or that would be changed
	Items    []ChangeItem `json:"items"`
	Warnings []string     `json:"warnings,omitempty"`
	// Whether the request must give the cluster name in its confirm field,
	// because the change deletes, bounces or redirects mail.
	NeedsConfirmation bool `json:"needs_confirmation,omitempty"`
}

// ChangeItem is one object that a request changed or skipped.
type ChangeItem struct {
	// message, queue, parameter, domain, mailbox, group, next-hop, database,
	// copy, member, ca, client, request or recipient
	Kind ops.Object `json:"kind"`
	Name string     `json:"name"`
	// The operation, such as add, set, remove, retry, suspend or resume. "skip"
	// and "none" mean that nothing changed.
	Action ops.Op `json:"action"`
	From   string `json:"from,omitempty"`   // value before the change
	To     string `json:"to,omitempty"`     // value after the change
	Reason string `json:"reason,omitempty"` // why the item was skipped
}
