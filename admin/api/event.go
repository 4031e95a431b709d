package api

import (
	"strings"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// BoundaryEvent is an entry in the audit trail of the boundary: something that happened, such as the failure of
// a member, or that an administrator did. The boundary keeps events for a year.
type BoundaryEvent struct {
	Index  uint64            `json:"index"` // index of the log entry; one entry can cause several events
	Time   mail.Time         `json:"time"`
	Kind   BoundaryEventKind `json:"kind"`             // one of BoundaryEventKinds; "change" if an administrator has changed an object
	Text   string            `json:"text"`             // a sentence without the fields below
	Object ops.Object        `json:"object,omitempty"` // kind of the object, as in ChangeItem
	Name   string            `json:"name,omitempty"`   // name of the object
	Action ops.Op            `json:"action,omitempty"` // as in ChangeItem
	From   string            `json:"from,omitempty"`   // value before the change
	To     string            `json:"to,omitempty"`     // value after the change
	By     string            `json:"by,omitempty"`     // administrator, or "Active Manager"
	Reason string            `json:"reason,omitempty"`

	Request  string `json:"request,omitempty"`  // resubmit request that an activation has created
	Detail   string `json:"detail,omitempty"`   // from which time an activation sends mail again, and why
	Failover bool   `json:"failover,omitempty"` // the activation was automatic
}

// Database returns the name of the database that the event is about, or "" if it is about none.
func (e BoundaryEvent) Database() string {
	if e.Object != ops.Database && e.Object != ops.Copy {
		return ""
	}
	database, _, _ := strings.Cut(e.Name, "/") // the name of a copy is DATABASE/COPY
	return database
}

// BoundaryEventKind is what has happened to a boundary.
type BoundaryEventKind = tables.BoundaryEventKind

// EventChange is the kind of events with which an administrator has changed an object.
const EventChange BoundaryEventKind = "change"

// The kinds of events that clients treat specially.
const (
	EventMemberDown = tables.BoundaryMemberDown
	EventMemberUp   = tables.BoundaryMemberUp
	EventCopyDown   = tables.BoundaryCopyDown
	EventCopyUp     = tables.BoundaryCopyUp
	EventOutage     = tables.BoundaryOutage
	EventTakeover   = tables.BoundaryTakeover
	EventActivate   = tables.BoundaryActivate
)

// BoundaryEventKinds are the kinds of events.
var BoundaryEventKinds = []BoundaryEventKind{
	EventChange, tables.BoundaryActivate, tables.BoundaryRequest, tables.BoundaryLeader, tables.BoundaryVoters,
	tables.BoundaryMemberJoined, tables.BoundaryMemberDown, tables.BoundaryMemberUp,
	tables.BoundaryMemberAddress, tables.BoundaryMemberDrained, tables.BoundaryMemberLeft, tables.BoundaryTakeover,
	tables.BoundaryCopyDown, tables.BoundaryCopyUp, tables.BoundaryToken, tables.BoundaryClientJoined, tables.BoundaryCA,
	tables.BoundaryRecovered, tables.BoundaryRestored, tables.BoundaryRollback, EventOutage,
}

// EventFilterNames are the filters for the events of the boundary.
var EventFilterNames = []string{"kind", "made_by", "object", "database", "newer", "older", "after", "limit"}
