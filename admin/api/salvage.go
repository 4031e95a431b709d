package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Salvage rescues mail from a data directory that is out of use, for example after the boundary was recovered
// without that member. The directory may have accepted messages that the running boundary has never received.
// These messages are called stranded. A client first sends a SalvageOrder to learn which messages are stranded,
// and then uploads each of them to PathSalvaged. The directory may also have the only content of a message that the
// boundary knows. The client uploads such a content to PathSupplied.

// SalvageOrder describes a data directory that is out of use, and its undelivered messages.
type SalvageOrder struct {
	Order
	Boundary string          `json:"boundary"` // ID of the boundary that the directory belonged to
	Terms    []tables.Term   `json:"terms"`    // its Raft terms, which show where the two histories have split
	End      uint64          `json:"end"`      // its last log index
	Messages []StrandedEntry `json:"messages"` // sorted by queue ID
}

// StrandedEntry is an undelivered message in a data directory that is out of use.
type StrandedEntry struct {
	tables.Stranded
	Root uint64 `json:"root"` // log index of the message that it was created from, or its own
}

// Salvage lists the messages that the boundary has never received, and the contents that the member lacks.
type Salvage struct {
	Name        string            `json:"name"`         // name of the boundary
	CommonIndex uint64            `json:"common_index"` // last log index that the directory and the boundary have in common
	Messages    []StrandedMessage `json:"messages"`

	Absent map[mail.ID]mail.ContentID `json:"absent"` // by queue ID, each content that the member lacks
}

// StrandedMessage is a message that the boundary has never received.
type StrandedMessage struct {
	tables.Stranded
	Term tables.Term `json:"term"` // Raft term in which the message was accepted
}

// Salvaged is the reply when a stranded message was accepted.
type Salvaged struct {
	ID mail.ID `json:"id"` // the new queue ID
}

// PathSalvaged is where a client sends a stranded message. The body is an Accept
// command in CBOR, followed by the content.
const PathSalvaged = "/v1/salvage/message"

// PathSupplied, followed by a queue ID, is where a client sends a content that the member lacks.
const PathSupplied = "/v1/salvage/content/"
