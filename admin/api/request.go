package api

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file defines the types for resubmit requests, which redeliver mail from
// the Safety Net. A delivery is one message to one mailbox.
//
// A request's counts follow its progress:
//
//  1. It scans the Safety Net. Matched is the number of deliveries that match
//     its filter, not counting those still waiting for a member or skipped as
//     "external".
//  2. It skips some of those (Skipped) and creates new messages for the rest.
//     Sent is the number of recipients of those messages.
//  3. Each recipient ends up as either Delivered or Failed.
//  4. Delivered is broken down by whether the mailbox already had the message
//     (Duplicates), didn't have it (Stored), or might have had it (Unchecked).

// Request describes a resubmit request, which redelivers mail from the Safety
// Net, for example after a mailbox database fails over. Each delivered message
// is retained by two members: its primary server, which delivered it, and its
// shadow server. If a primary server can't resubmit its mail, the shadow
// servers do so in a child request called a shadow request, which has its own
// counts.
type Request struct {
	ID string `json:"id"`
	// running, waiting-for-primary, suspended, completed, completed-with-gaps,
	// completed-with-failures, cancelled or failed
	State      RequestState `json:"state"`
	Parent     string       `json:"parent,omitempty"`       // for a shadow request, the parent request's ID
	OnBehalfOf string       `json:"on_behalf_of,omitempty"` // for a shadow request, the primary server that it substitutes for
	RequestFilter
	ResubmitTo string `json:"resubmit_to,omitempty"` // mailbox that replaces the original recipients
	// members that the request won't wait for; their shadow servers are used instead
	Unresponsive  []string `json:"unresponsive_primary,omitempty"`
	CorrelationID string   `json:"correlation_id,omitempty"`
	// if the request was created by making a database copy active, the number
	// of that activation
	Activation      uint64 `json:"activation,omitempty"`
	AllowDuplicates bool   `json:"allow_duplicates,omitempty"` // deliver messages even if the mailbox already has them
	// maximum messages per second; omitted if only the cluster-wide
	// resubmit-rate parameter applies
	Rate    int       `json:"rate,omitempty"`
	Reason  string    `json:"reason,omitempty"`
	By      string    `json:"by,omitempty"`
	Created mail.Time `json:"created"`
	Ended   mail.Time `json:"ended,omitzero"`
	// suspended because a member is short of resources, and will resume automatically
	BackPressure bool   `json:"back_pressure,omitempty"`
	StateReason  string `json:"state_reason,omitempty"` // why it was suspended or canceled, failed, or matched nothing
	StateBy      string `json:"state_by,omitempty"`     // administrator who last suspended or canceled it
	RequestCounts
	// The delivery time that the scan has reached. If the scan isn't in time
	// order, this equals start until it's done.
	Position      mail.Time     `json:"position,omitzero"`
	Scanned       bool          `json:"scanned,omitempty"`         // the scan is done, but deliveries may still be waiting for a member
	Progress      float64       `json:"progress"`                  // from 0 to 1, including shadow requests
	RemainingTime mail.Duration `json:"remaining_time,omitempty"`  // estimated time to finish
	Waiting       []RequestWait `json:"waiting,omitempty"`         // deliveries that are waiting for a member
	Children      []string      `json:"shadow_requests,omitempty"` // shadow request IDs
	NoMatch       bool          `json:"no_match,omitempty"`        // the request completed without matching any mail
}

// RequestFilter selects the deliveries to resubmit. A delivery must match every
// field that is set.
type RequestFilter struct {
	IDs        []mail.ID `json:"ids,omitempty"` // queue IDs
	Database   string    `json:"database,omitempty"`
	Recipients []string  `json:"recipients,omitempty"` // matches any of these addresses
	Sender     string    `json:"sender,omitempty"`     // "<>" for the null reverse-path
	MessageID  string    `json:"message_id,omitempty"`
	Start      mail.Time `json:"start,omitzero"`    // delivered at or after this time; omitted if there's no lower bound
	End        mail.Time `json:"end"`               // delivered before this time
	Bounced    bool      `json:"bounced,omitempty"` // select mail that bounced in this period instead of delivered mail
	// ID of the resubmit request created by a failover; selects the mail that
	// request failed to restore
	Unrestored string `json:"unrestored,omitempty"`
	RelayFilter
}

// RelayFilter selects mail for next hops, rather than for mailboxes.
type RelayFilter struct {
	Relayed bool `json:"relayed,omitempty"` // select relayed mail; required by next_hop and application
	// the mail's route, even if its fallback took the mail; "mx:" matches all MX domains
	NextHop     directory.Addr `json:"next_hop,omitempty"`
	Application string         `json:"application,omitempty"` // declared application, or else a login or IP address
}

// Describe summarizes f, or returns "" if it doesn't select relayed mail.
func (f RelayFilter) Describe() string {
	if !f.Relayed {
		return ""
	}
	return "relayed mail" + phrase.Prefix(" from application ", f.Application) + phrase.Prefix(" for ", f.NextHop.String())
}

// DescribeIDs summarizes the filter's queue IDs as the first one plus a count
// of the rest. It returns "" if there are none.
func (f RequestFilter) DescribeIDs() string {
	switch len(f.IDs) {
	case 0:
		return ""
	case 1:
		return f.IDs[0].String()
	}
	return fmt.Sprintf("%s and %d more", f.IDs[0], len(f.IDs)-1)
}

// Verb returns "bounced" or "delivered", depending on which mail the filter selects.
func (f RequestFilter) Verb() string {
	if f.Bounced {
		return "bounced"
	}
	return "delivered"
}

// RequestCounts holds the results of a resubmit request, or the expected
// results in a plan.
type RequestCounts struct {
	RequestTotal
	// earliest time at which a matching delivery was originally made
	First mail.Time `json:"first_delivery,omitzero"`
	// latest time at which a matching delivery was originally made
	Last     mail.Time   `json:"last_delivery,omitzero"`
	ServedBy []ServedBy  `json:"served_by,omitempty"`
	Skipped  []SkipCount `json:"skipped,omitempty"` // matching deliveries that were skipped
	// the first few addresses that were skipped because they're now aliases
	// or have been reused; their former owners may be missing mail
	Aliases []RequestAlias `json:"aliases,omitempty"`
	Gaps    []RequestGap   `json:"gaps,omitempty"` // periods for which the Safety Net is missing deliveries
}

// Unchecked returns the number of delivered recipients for which it's unknown
// whether the mailbox already had the message.
func (t *RequestTotal) Unchecked() int { return t.Delivered - t.Duplicates - t.Stored }

// CountSkipped returns the number of matching deliveries that were skipped. It
// excludes [SkipAlreadySent], since the request did send those messages to their
// mailboxes.
func (c RequestCounts) CountSkipped() (n int) {
	for _, l := range c.Skipped {
		if l.Reason != SkipAlreadySent {
			n += l.Count
		}
	}
	return n
}

// SkipReason is the reason why a matching delivery was skipped.
type SkipReason string

// Reasons for skipping a delivery, which are explained at [SkipCount]. For all
// but SkipAlreadySent, the mailbox may be missing the message.
const (
	SkipAlreadySent SkipReason = "already-sent"
	SkipInProgress  SkipReason = "in-progress"
	SkipMoved       SkipReason = "moved"
	SkipRemoved     SkipReason = "removed"
	SkipExternal    SkipReason = "external"
	SkipAlias       SkipReason = "alias"
	SkipReused      SkipReason = "reused"
	SkipResent      SkipReason = "resent"
	SkipUnknown     SkipReason = "unknown"
	SkipForbidden   SkipReason = "forbidden"
	SkipUnrouted    SkipReason = "unrouted"
)

// ServedBy counts the recipients whose mail one member resubmits.
type ServedBy struct {
	Member string `json:"member"`
	// primary or shadow, depending on the member's role for this mail
	SafetyNet string `json:"safety_net"`
	Count     int    `json:"count"`
}

// SkipCount counts the matching deliveries that were skipped for one reason. The
// reasons are:
//   - "already-sent": this request has already sent the message to the same mailbox.
//   - "in-progress": another request is sending it and will report the result.
//   - "moved": the mailbox has moved to another database.
//   - "removed": the mailbox has been removed.
//   - "external": the address now resolves to an external recipient.
//   - "alias": the address is now an alias or group.
//   - "reused": the mailbox was removed and added again, and may have a new owner.
//   - "resent": an earlier request has resent the relayed message.
//   - "unknown": the next hop said that the recipient doesn't exist.
//   - "forbidden": the application may no longer send to the recipient.
//   - "unrouted": the relayed address no longer has a next hop.
type SkipCount struct {
	Reason SkipReason `json:"reason"`
	Count  int        `json:"count"`
}

// RequestAlias describes an address whose mail was skipped because it's now an
// alias or has been reused.
type RequestAlias = tables.RequestAlias

// AliasResubmitCommand returns a shell command that resubmits the mail that was
// skipped for a.Address. The administrator has to replace
// NEW_ADDRESS with the current address of the user who originally received the
// mail. The times are truncated to whole seconds and the end is exclusive, so
// it adds a second to include a.Last.
func AliasResubmitCommand(a RequestAlias) string {
	format := func(t mail.Time) string { return t.Std().Format(time.RFC3339) }
	return phrase.ShellCommand("mailraft resubmit add", "--recipient", a.Address, "--resubmit-to", "NEW_ADDRESS",
		"--start", format(a.First), "--end", format(a.Last.Add(time.Second)), "--watch")
}

// RequestGap is a period for which deliveries are missing from the Safety Net.
type RequestGap struct {
	Start  mail.Time `json:"start"`
	End    mail.Time `json:"end"`
	Member string    `json:"member,omitempty"` // member that lost them; omitted if they expired after the hold time
	Count  int       `json:"count,omitempty"`  // number of missing deliveries; omitted if unknown
	// Whether an administrator purged mail from this period that the request
	// might have resubmitted.
	Purged bool `json:"purged,omitempty"`
}

// RequestWait counts the deliveries that are waiting for a member to come back up.
type RequestWait struct {
	Member         string    `json:"member"`
	Count          int       `json:"count"`
	Since          mail.Time `json:"since"`
	ContentMissing bool      `json:"content_missing,omitempty"` // they're waiting for content that no running member has
}

// OneRequest is the response to GET /v1/requests/{id}.
type OneRequest struct {
	AsOf
	Request
	Total   RequestTotal `json:"total"` // totals including shadow requests
	Shadows []Request    `json:"shadow_request_items,omitempty"`
}

// RequestTotal holds the counts that can be added up across a request and its
// shadow requests.
type RequestTotal struct {
	Matched    int   `json:"matched"`    // matching deliveries
	Messages   int   `json:"messages"`   // messages created from the matching deliveries
	Sent       int   `json:"sent"`       // recipients of the created messages
	Bytes      int64 `json:"bytes"`      // total size of the created messages
	Delivered  int   `json:"delivered"`  // recipients that received the message
	Duplicates int   `json:"duplicates"` // delivered recipients that already had the message
	// Delivered recipients whose mailboxes were checked and lacked the message
	// until this request restored it.
	Stored int `json:"stored"`
	Failed int `json:"failed"` // recipients that didn't receive the message
}

// CreateResubmitRequest is the body of POST /v1/requests. At least one of
// database, recipients, sender, message_id, ids and unrestored is required. With
// relayed, it's one of start, message_id and ids instead.
// correlation_id is free-form text to store with the request, such as a ticket
// number.
type CreateResubmitRequest struct {
	ChangeRequest
	IDs        []mail.ID `json:"ids,omitempty"` // queue IDs
	Database   string    `json:"database,omitempty"`
	Recipients []string  `json:"recipients,omitempty"` // matches any of these addresses
	Sender     string    `json:"sender,omitempty"`     // "<>" for the null reverse-path
	MessageID  string    `json:"message_id,omitempty"`
	Start      Moment    `json:"start,omitzero"`        // delivered at or after this time; defaults to all retained mail
	End        Moment    `json:"end,omitzero"`          // delivered before this time; defaults to now
	ResubmitTo string    `json:"resubmit_to,omitempty"` // mailbox to deliver to instead of the original recipients
	// name of a member not to wait for; the shadow servers resubmit its mail instead
	Unresponsive    string `json:"unresponsive_primary,omitempty"`
	CorrelationID   string `json:"correlation_id,omitempty"`
	Rate            int    `json:"rate,omitempty"`             // maximum messages per second
	AllowDuplicates bool   `json:"allow_duplicates,omitempty"` // deliver messages even if the mailbox already has them
	// Only resubmit mail that was delivered to the mailbox named in recipients.
	// This excludes mail that was sent to the same address but routed to other
	// mailboxes, as well as messages that are suspended or marked as poison.
	// Always set for the helpdesk role.
	OwnMail bool `json:"own_mail,omitempty"`
	// Select mail that bounced instead of being delivered to a mailbox, for
	// example because the mailbox was over quota.
	Bounced bool `json:"bounced,omitempty"`
	// ID of the resubmit request created by a failover. Selects only the mail
	// that request failed to restore.
	Unrestored string `json:"unrestored,omitempty"`
	RelayFilter
	// The cluster name, to confirm that recipients of relayed mail may get duplicates.
	Confirm string `json:"confirm,omitempty"`
}

// check rejects selectors such as "recipients" that are present but empty or
// null. Such a selector probably comes from an unset variable in a script.
// Ignoring it could resubmit a whole database's mail, bringing back messages
// that users have deleted.
func (*CreateResubmitRequest) check(data []byte) error {
	var fields map[string]any
	if err := json.Unmarshal(data, &fields); err != nil {
		return err
	}
	for _, name := range []string{
		"ids", "database", "recipients", "sender", "message_id", "start", "end", "resubmit_to", "unrestored", "next_hop", "application",
	} {
		value, isPresent := fields[name]
		list, isList := value.([]any)
		isEmpty := value == nil || value == "" || isList && len(list) == 0
		if isPresent && isEmpty {
			line := lineAt(data, offsetOf(data, jsontext.Pointer("/"+name)))
			return fmt.Errorf("line %d: %s is empty; specify a value or omit it", line, name)
		}
	}
	return nil
}

// AddedRequest is the response to POST /v1/requests.
type AddedRequest struct {
	AsOf
	DryRun   bool     `json:"dry_run"`
	Index    uint64   `json:"index,omitempty"` // log index of the request
	ID       string   `json:"id,omitempty"`    // request ID; omitted for a dry run
	Plan     *Plan    `json:"plan,omitempty"`  // expected results; only for a dry run
	Warnings []string `json:"warnings,omitempty"`
}

// Plan is the expected result of starting a resubmit request now, assuming that
// no member changes state.
type Plan struct {
	AsOf
	RequestFilter
	RequestCounts
	Waiting  []RequestWait `json:"waiting,omitempty"`              // deliveries that would wait for a member that is down
	Shadows  []Request     `json:"shadow_request_items,omitempty"` // expected shadow requests
	Total    RequestTotal  `json:"total"`                          // totals including shadow requests
	Rate     int           `json:"rate"`                           // messages per second
	Duration mail.Duration `json:"duration"`                       // time needed to resubmit the mail at this rate
	Partial  bool          `json:"partial,omitempty"`              // planning timed out, so the counts are too low
}

// UpdateResubmitRequest is the body of POST /v1/requests/{op}, which suspends,
// resumes or cancels resubmit requests.
type UpdateResubmitRequest struct {
	ChangeRequest
	IDs []string `json:"ids"`
	// For cancel: the cluster name, to confirm dismissing a warning about
	// unrestored mail, which lets that mail expire.
	Confirm string `json:"confirm,omitempty"`
}

// RequestState is the state of a resubmit request.
type RequestState string

// Request states that clients handle specially. See tables.RequestState for the
// full list.
const (
	RequestRunning   RequestState = "running"
	RequestSuspended RequestState = "suspended"
	RequestCompleted RequestState = "completed" // finished without gaps or failures, though deliveries may have been skipped
	RequestCancelled RequestState = "cancelled"
	RequestFailed    RequestState = "failed"
)

// Add adds r's counts to t.
func (t *RequestTotal) Add(r *Request) {
	t.Matched += r.Matched
	t.Messages += r.Messages
	t.Sent += r.Sent
	t.Bytes += r.Bytes
	t.Delivered += r.Delivered
	t.Duplicates += r.Duplicates
	t.Stored += r.Stored
	t.Failed += r.Failed
}
