package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// BoundaryEvent is something that happened to the boundary, or that an administrator did. The
// boundary keeps events for a year.
type BoundaryEvent struct {
	Index  uint64    `json:"index"` // of the log entry; several events can have the same
	Time   mail.Time `json:"time"`
	Kind   string    `json:"kind"`             // one of BoundaryEventKinds; "change" if an administrator has changed an object
	Text   string    `json:"text"`             // a sentence without the fields below
	Object string    `json:"object,omitempty"` // kind of the object, as in ChangeItem
	Name   string    `json:"name,omitempty"`   // name of the object
	Action string    `json:"action,omitempty"` // as in ChangeItem
	From   string    `json:"from,omitempty"`   // value before the change
	To     string    `json:"to,omitempty"`     // value after the change
	By     string    `json:"by,omitempty"`     // administrator, or "Active Manager"
	Reason string    `json:"reason,omitempty"`
}

// EventChange is the kind of events with which an administrator has changed an object.
const EventChange = "change"

// BoundaryEventKinds are the kinds of events.
var BoundaryEventKinds = []string{EventChange, tables.BoundaryActivate, tables.BoundaryRequest,
	tables.BoundaryLeader, tables.BoundaryVoters, tables.BoundaryMemberJoined, tables.BoundaryMemberDown, tables.BoundaryMemberUp,
	tables.BoundaryMemberAddress, tables.BoundaryMemberDrained, tables.BoundaryMemberLeft, tables.BoundaryTakeover,
	tables.BoundaryCopyDown, tables.BoundaryCopyUp, tables.BoundaryToken, tables.BoundaryClientJoined, tables.BoundaryCA,
	tables.BoundaryRecovered, tables.BoundaryRestored, tables.BoundaryRollback}
