package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file has the documents about resubmit requests. The Safety Net keeps delivered mail for a limited time, the
// hold time. A delivery is one message that has reached one mailbox. A request counts in this order:
//
//  1. It searches the Safety Net. Matched counts the deliveries that fit its filter.
//  2. It leaves some of them out (LeftOut), and creates new messages for the others. Sent counts their recipients.
//  3. Each of these recipients ends as Delivered or Failed.
//  4. Delivered includes the mailboxes that had the message already (Duplicates), those that were found to lack it
//     (Missing), and those of which neither is known (Unchecked).

// Request describes a resubmit request. It sends delivered mail again from the Safety Net, for example after a
// failover of a mailbox database. Two members keep each delivered message: its primary server and its shadow
// server. Mail that the primary server cannot send is sent by a shadow request, which has its own counts.
type Request struct {
	ID string `json:"id"`
	// running, waiting-for-primary, suspended, completed, completed-with-gaps, completed-with-failures, cancelled, failed
	State      RequestState `json:"state"`
	Parent     string       `json:"parent,omitempty"`       // for a shadow request: the request that it belongs to
	OnBehalfOf string       `json:"on_behalf_of,omitempty"` // for a shadow request: the member whose Primary Safety Net it replaces
	RequestFilter
	ResubmitTo    string    `json:"resubmit_to,omitempty"`          // address of the mailbox that gets the mail instead
	Unresponsive  []string  `json:"unresponsive_primary,omitempty"` // members that the request does not wait for
	CorrelationID string    `json:"correlation_id,omitempty"`
	Activation    uint64    `json:"activation,omitempty"` // number of the database activation that created the request, if any
	Again         bool      `json:"again,omitempty"`      // store the mail even if the mailbox has it
	Rate          int       `json:"rate,omitempty"`       // messages per second, at most; 0 if only the parameter resubmit-rate limits it
	Reason        string    `json:"reason,omitempty"`
	By            string    `json:"by,omitempty"`
	Created       mail.Time `json:"created"`
	Ended         mail.Time `json:"ended,omitzero"`
	BackPressure  bool      `json:"back_pressure,omitempty"` // suspended because of back pressure; it continues automatically
	StateReason   string    `json:"state_reason,omitempty"`  // why it was suspended or cancelled, failed, or matched nothing
	StateBy       string    `json:"state_by,omitempty"`      // name of the administrator for the last suspension or cancellation
	RequestCounts
	Position      mail.Time     `json:"position,omitzero"`         // delivery time that the search has reached
	Scanned       bool          `json:"scanned,omitempty"`         // the search is finished; some deliveries may still wait for a member
	Progress      float64       `json:"progress"`                  // from 0 to 1, including the shadow requests
	RemainingTime mail.Duration `json:"remaining_time,omitempty"`  // estimated remaining time
	Waiting       []RequestWait `json:"waiting,omitempty"`         // deliveries that wait for a member
	Children      []string      `json:"shadow_requests,omitempty"` // IDs of its shadow requests
	NoMatch       bool          `json:"no_match,omitempty"`        // it is completed, but its filter has matched no mail
}

// RequestFilter selects the deliveries that a resubmit request sends again. They must match
// all given fields.
type RequestFilter struct {
	IDs        []mail.ID `json:"ids,omitempty"` // queue IDs
	Database   string    `json:"database,omitempty"`
	Recipients []string  `json:"recipients,omitempty"` // any of them
	Sender     string    `json:"sender,omitempty"`     // "<>" for the null reverse-path
	MessageID  string    `json:"message_id,omitempty"`
	Start      mail.Time `json:"start,omitzero"`       // delivered at this time or later; none for everything that is kept
	End        mail.Time `json:"end"`                  // delivered before this time
	Returned   bool      `json:"returned,omitempty"`   // mail that was returned in that time, instead of delivered mail
	Unrestored string    `json:"unrestored,omitempty"` // ID of a failover's request: only the mail it failed to restore
}

// DescribeIDs names the messages that the filter selects by queue ID. It returns "" if there are none.
func (f RequestFilter) DescribeIDs() string {
	switch len(f.IDs) {
	case 0:
		return ""
	case 1:
		return f.IDs[0].String()
	}
	return fmt.Sprintf("%s and %d more", f.IDs[0], len(f.IDs)-1)
}

// Verb returns what has happened to the selected mail, for texts.
func (f RequestFilter) Verb() string {
	if f.Returned {
		return "bounced"
	}
	return "delivered"
}

// RequestCounts has the results of a resubmit request, or the expected results in a plan.
type RequestCounts struct {
	RequestTotal
	First    mail.Time      `json:"first_delivery,omitzero"`
	Last     mail.Time      `json:"last_delivery,omitzero"`
	ServedBy []ServedBy     `json:"served_by,omitempty"`
	LeftOut  []LeftOut      `json:"left_out,omitempty"` // matching deliveries that were not sent again
	Aliases  []RequestAlias `json:"aliases,omitempty"`  // the first addresses that may lack mail which was left out as "alias"
	Gaps     []RequestGap   `json:"gaps,omitempty"`     // times for which deliveries are missing
}

// Unchecked returns the number of delivered recipients of which it is unknown whether they had the message.
func (t *RequestTotal) Unchecked() int { return t.Delivered - t.Duplicates - t.Missing }

// CountLeftOut returns the number of deliveries that this request does not send, although they match. Further
// deliveries of a message that the request sends to the same mailbox do not count.
func (c RequestCounts) CountLeftOut() (n int) {
	for _, l := range c.LeftOut {
		if l.Reason != LeftOutAlready {
			n += l.Count
		}
	}
	return n
}

// LeftOutReason is why a matching delivery is not sent again.
type LeftOutReason string

// The reasons. With LeftOutAlready, the mailbox has the message. With all others, it may lack the message.
const (
	LeftOutAlready  LeftOutReason = "already"
	LeftOutUnderway LeftOutReason = "underway"
	LeftOutMoved    LeftOutReason = "moved"
	LeftOutGone     LeftOutReason = "gone"
	LeftOutOutside  LeftOutReason = "outside"
	LeftOutAlias    LeftOutReason = "alias"
)

// ServedBy counts the recipients to which one member sends the mail again.
type ServedBy struct {
	Member    string `json:"member"`
	SafetyNet string `json:"safety_net"` // primary or shadow: the Safety Net that the mail comes from
	Count     int    `json:"count"`
}

// LeftOut counts matching deliveries that are not sent again, by reason: "already" (this
// request has sent the message for another delivery to the same mailbox), "underway" (another
// request is sending it, and reports the result), "moved" (the mailbox is in another
// database now), "gone" (the mailbox was removed), "outside" (the address now leads to a
// recipient outside the boundary), "alias" (the address is an alias or a group now).
type LeftOut struct {
	Reason LeftOutReason `json:"reason"`
	Count  int           `json:"count"`
}

// RequestAlias names an address whose mail was left out, because it is an alias now.
type RequestAlias = tables.RequestAlias

// AdviseAlias returns the command that sends such mail to its owner, whose address the administrator must fill in.
// The interval has whole seconds, because texts for people show no fractions.
func AdviseAlias(a RequestAlias) string {
	format := func(t mail.Time) string { return t.Std().Format(time.RFC3339) }
	return mail.ShellCommand("mailraft resubmit add", "--recipient", a.Address, "--resubmit-to", "NEW_ADDRESS",
		"--start", format(a.First), "--end", format(a.Last.Add(time.Second)), "--watch")
}

// RequestGap is a time for which deliveries are missing from the Safety Net.
type RequestGap struct {
	Start  mail.Time `json:"start"`
	End    mail.Time `json:"end"`
	Member string    `json:"member,omitempty"` // member that lost them; empty if they expired after the hold time
	Count  int       `json:"count,omitempty"`  // number of missing deliveries, or 0 if it is unknown
	// an administrator has purged some mail of this time, which the request might have sent
	Purged bool `json:"purged,omitempty"`
}

// RequestWait counts deliveries that wait until a member is up.
type RequestWait struct {
	Member         string    `json:"member"`
	Count          int       `json:"count"`
	Since          mail.Time `json:"since"`
	ContentMissing bool      `json:"content_missing,omitempty"` // they wait for the content, which no running member has
}

// OneRequest is the reply of the API that describes a single resubmit request.
type OneRequest struct {
	AsOf
	Request
	Total   RequestTotal `json:"total"` // counts of the request and its shadow requests
	Shadows []Request    `json:"shadow_request_items,omitempty"`
}

// RequestTotal has the counts that can be summed up over a request and its shadow requests.
type RequestTotal struct {
	Matched    int   `json:"matched"`    // deliveries that match
	Messages   int   `json:"messages"`   // messages that were created from them
	Sent       int   `json:"sent"`       // recipients of these messages
	Bytes      int64 `json:"bytes"`      // content of these messages
	Delivered  int   `json:"delivered"`  // recipients that got the message
	Duplicates int   `json:"duplicates"` // delivered recipients that already had the message
	Missing    int   `json:"missing"`    // delivered recipients whose mailboxes were searched, and lacked the message
	Failed     int   `json:"failed"`     // recipients that did not get the message
}

// AddRequestOrder is the body of POST /v1/requests. It needs a database, a recipient, a
// sender, a Message-ID, queue IDs or "unrestored".
type AddRequestOrder struct {
	Order
	IDs           []mail.ID `json:"ids,omitempty"` // queue IDs
	Database      string    `json:"database,omitempty"`
	Recipients    []string  `json:"recipients,omitempty"` // any of them
	Sender        string    `json:"sender,omitempty"`     // "<>" for the null reverse-path
	MessageID     string    `json:"message_id,omitempty"`
	Start         Moment    `json:"start,omitzero"`                 // delivered at this time or later; default: everything that is kept
	End           Moment    `json:"end,omitzero"`                   // delivered before this time; default: now
	ResubmitTo    string    `json:"resubmit_to,omitempty"`          // address of the mailbox that gets the mail instead
	Unresponsive  string    `json:"unresponsive_primary,omitempty"` // name of a member that the request does not wait for
	CorrelationID string    `json:"correlation_id,omitempty"`
	Rate          int       `json:"rate,omitempty"`  // messages per second
	Again         bool      `json:"again,omitempty"` // store the mail even if the mailbox has it
	// only the mail that the mailbox in recipients got itself, and no mail that this address has led to others or that
	// is suspended or poison; always set for the role helpdesk
	OwnMail bool `json:"own_mail,omitempty"`
	// mail for mailboxes that was returned to its sender, instead of delivered mail
	Returned bool `json:"returned,omitempty"`
	// ID of a failover's request: only the mail it failed to restore
	Unrestored string `json:"unrestored,omitempty"`
}

// UnmarshalJSON refuses unknown fields, and selectors that are present but empty. An empty one is probably an unset variable of a
// script, and would bring back the deleted mail of a whole database.
func (o *AddRequestOrder) UnmarshalJSON(data []byte) error {
	var fields map[string]any
	if err := json.Unmarshal(data, &fields); err != nil {
		return err
	}
	for _, name := range []string{"ids", "database", "recipients", "sender", "message_id", "start", "end", "resubmit_to", "unrestored"} {
		list, isList := fields[name].([]any)
		if fields[name] == "" || isList && len(list) == 0 {
			return fmt.Errorf("%s is empty; specify a value or omit it", name)
		}
	}

	type plainOrder AddRequestOrder // without this method
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	return d.Decode((*plainOrder)(o))
}

// AddedRequest is the reply to a new resubmit request.
type AddedRequest struct {
	AsOf
	DryRun   bool     `json:"dry_run"`
	Index    uint64   `json:"index,omitempty"` // log index of the request
	ID       string   `json:"id,omitempty"`    // ID of the request; none after a dry run
	Plan     *Plan    `json:"plan,omitempty"`  // expected results; only after a dry run
	Warnings []string `json:"warnings,omitempty"`
}

// Plan is the expected result of a resubmit request that starts now, if all members stay as
// they are.
type Plan struct {
	AsOf
	RequestFilter
	RequestCounts
	Waiting  []RequestWait `json:"waiting,omitempty"`              // deliveries that would wait for a member that is down
	Shadows  []Request     `json:"shadow_request_items,omitempty"` // expected shadow requests
	Total    RequestTotal  `json:"total"`                          // counts including the shadow requests
	Rate     int           `json:"rate"`                           // messages per second
	Duration mail.Duration `json:"duration"`                       // time that sending takes at this rate
	Partial  bool          `json:"partial,omitempty"`              // planning took too long, so that the counts are too low
}

// ChangeRequestsOrder is the body of POST /v1/requests/{op}.
type ChangeRequestsOrder struct {
	Order
	IDs []string `json:"ids"`
}

// RequestState is the state of a resubmit request.
type RequestState string

// The states that clients treat specially. tables.RequestState describes all states.
const (
	RequestRunning   RequestState = "running"
	RequestSuspended RequestState = "suspended"
	RequestCompleted RequestState = "completed" // it has delivered everything
	RequestCancelled RequestState = "cancelled"
	RequestFailed    RequestState = "failed"
)

// Add adds the counts of one request.
func (t *RequestTotal) Add(r *Request) {
	t.Matched += r.Matched
	t.Messages += r.Messages
	t.Sent += r.Sent
	t.Bytes += r.Bytes
	t.Delivered += r.Delivered
	t.Duplicates += r.Duplicates
	t.Missing += r.Missing
	t.Failed += r.Failed
}
