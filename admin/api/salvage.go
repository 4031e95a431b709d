package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// SalvageOrder describes a data directory that is out of use, and its undelivered messages.
type SalvageOrder struct {
	Order
	Boundary string          `json:"boundary"` // ID
	Terms    []tables.Term   `json:"terms"`    // its history
	End      uint64          `json:"end"`      // last log index
	Messages []StrandedEntry `json:"messages"` // sorted by queue ID
}

// StrandedEntry is an undelivered message in a data directory that is out of use.
type StrandedEntry struct {
	tables.Stranded
	Root uint64 `json:"root"` // log index of the message that it was created from, or its own
}

// Salvage lists the messages that the boundary has never received.
type Salvage struct {
	Name        string            `json:"name"`         // of the boundary
	CommonIndex uint64            `json:"common_index"` // last log index that the directory and the boundary have in common
	Messages    []StrandedMessage `json:"messages"`
}

// StrandedMessage is a message that the boundary has never received.
type StrandedMessage struct {
	tables.Stranded
	Term tables.Term `json:"term"` // in which it was accepted
}

// Salvaged is the reply when a message was accepted from such a directory.
type Salvaged struct {
	ID mail.ID `json:"id"` // the new queue ID
}

// PathSalvaged is where a message from such a directory is sent to. The body is an Accept
// command in CBOR, followed by the content.
const PathSalvaged = "/v1/salvage/message"
