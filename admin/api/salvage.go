package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Salvaging recovers mail from a data directory that is no longer in use, for
// example because the cluster was recovered without that member. The directory
// may contain stranded messages, which were accepted but never reached the
// running cluster.
//
// A client first sends a SalvageRequest to find out which messages are
// stranded, then uploads each one to PathSalvaged. The directory may also have
// the only copy of the content for a message that the cluster does know about.
// The client uploads that content to PathSupplied.

// SalvageRequest is the body of POST /v1/salvage. It describes an old data
// directory and the undelivered messages in it.
type SalvageRequest struct {
	ChangeRequest
	Boundary string          `json:"boundary"` // ID of the cluster that the directory belonged to
	Terms    []tables.Term   `json:"terms"`    // the directory's Raft terms, used to find where the logs diverged
	End      uint64          `json:"end"`      // the directory's last log index
	Messages []StrandedEntry `json:"messages"` // sorted by queue ID
}

// StrandedEntry is an undelivered message in an old data directory.
type StrandedEntry struct {
	tables.Stranded
	Root uint64 `json:"root"` // log index of the message it was created from, or else its own index
}

// Salvage is the response to POST /v1/salvage. It lists the messages that the
// cluster never received and the content that the responding member is missing.
type Salvage struct {
	Name        string            `json:"name"`         // cluster name
	CommonIndex uint64            `json:"common_index"` // last log index shared by the directory and the cluster
	Messages    []StrandedMessage `json:"messages"`

	Absent map[mail.ID]mail.ContentID `json:"absent"` // content that the member is missing, by queue ID
}

// StrandedMessage is a message that the cluster never received.
type StrandedMessage struct {
	tables.Stranded
	Term tables.Term `json:"term"` // Raft term in which the message was accepted
}

// Salvaged is the response to a successful upload of a stranded message.
type Salvaged struct {
	ID mail.ID `json:"id"` // the message's new queue ID
}

// PathSalvaged is the endpoint for uploading a stranded message. The body is a
// CBOR-encoded Accept command followed by the message content.
const PathSalvaged = "/v1/salvage/message"

// PathSupplied, followed by a queue ID, is the endpoint for uploading message
// content that the member is missing.
const PathSupplied = "/v1/salvage/content/"
