package api

import (
	"strings"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// BoundaryEvent is an entry in the cluster's audit trail. It records either an
// administrator's action or an incident such as a member failing. Events are
// kept for a year.
type BoundaryEvent struct {
	Index  uint64            `json:"index"` // Raft log index; one log entry can produce several events
	Time   mail.Time         `json:"time"`
	Kind   BoundaryEventKind `json:"kind"`             // event type; "change" if an administrator changed an object
	Text   string            `json:"text"`             // description, excluding the details in other fields
	Object ops.Object        `json:"object,omitempty"` // object type, as in ChangeItem
	Name   string            `json:"name,omitempty"`   // object name
	Action ops.Op            `json:"action,omitempty"` // operation, as in ChangeItem
	From   string            `json:"from,omitempty"`   // value before the change
	To     string            `json:"to,omitempty"`     // value after the change
	By     string            `json:"by,omitempty"`     // administrator's name, or "Active Manager" for automatic failover
	Reason string            `json:"reason,omitempty"`

	// for an activation (a switch to another database copy), the ID of the
	// resubmit request it created
	Request  string `json:"request,omitempty"`
	Detail   string `json:"detail,omitempty"`   // how far back an activation resubmits mail, and why
	Failover bool   `json:"failover,omitempty"` // whether the activation was automatic
}

// Database returns the name of the database that the event concerns, or "" if
// it isn't about a database or copy.
func (e BoundaryEvent) Database() string {
	if e.Object != ops.Database && e.Object != ops.Copy {
		return ""
	}
	database, _, _ := strings.Cut(e.Name, "/") // copies are named DATABASE/COPY
	return database
}

// BoundaryEventKind is the type of a [BoundaryEvent].
type BoundaryEventKind = tables.BoundaryEventKind

// EventChange is the kind of event recorded when an administrator changes an object.
const EventChange BoundaryEventKind = "change"

// Event kinds that clients handle specially.
const (
	EventMemberDown = tables.BoundaryMemberDown
	EventMemberUp   = tables.BoundaryMemberUp
	EventCopyDown   = tables.BoundaryCopyDown
	EventCopyUp     = tables.BoundaryCopyUp
	EventOutage     = tables.BoundaryOutage
	EventTakeover   = tables.BoundaryTakeover
	EventActivate   = tables.BoundaryActivate
)

// BoundaryEventKinds lists all event kinds.
var BoundaryEventKinds = []BoundaryEventKind{
	EventChange, tables.BoundaryActivate, tables.BoundaryRequest, tables.BoundaryLeader, tables.BoundaryVoters,
	tables.BoundaryMemberJoined, tables.BoundaryMemberDown, tables.BoundaryMemberUp,
	tables.BoundaryMemberAddress, tables.BoundaryMemberDrained, tables.BoundaryMemberLeft, tables.BoundaryTakeover,
	tables.BoundaryCopyDown, tables.BoundaryCopyUp, tables.BoundaryToken, tables.BoundaryClientJoined, tables.BoundaryCA,
	tables.BoundaryRecovered, tables.BoundaryRestored, tables.BoundaryRollback, EventOutage,
}

// EventFilterNames lists the filters that GET /v1/events accepts.
var EventFilterNames = []string{"kind", "made_by", "object", "database", "newer_than", "older_than", "after", "limit"}
