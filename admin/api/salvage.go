package api

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Salvaging recovers mail from a member's data directory that is no longer in
// use, for example because the cluster was recovered without that member. The
// directory may contain stranded messages, which the member accepted but which
// never reached the running cluster.
//
// A client first sends a SalvageRequest to find out which messages are
// stranded. The cluster compares the directory's Raft log with its own, and
// considers any message accepted after they diverged. The client then uploads
// each stranded message to PathSalvageMessage.
//
// The directory may also have the only copy of the content for a message that
// the cluster does know about. The client uploads that content to
// PathSalvageContent.

// SalvageRequest is the body of POST /v1/salvage. It describes an old data
// directory and the undelivered messages in it. Except in a dry run, the
// cluster records which of them are stranded, and only those can then be
// uploaded.
type SalvageRequest struct {
	ChangeRequest
	Boundary string          `json:"boundary"` // ID of the cluster that the data directory belonged to
	Terms    []tables.Term   `json:"terms"`    // the directory's Raft terms, used to find where the logs diverged
	End      uint64          `json:"end"`      // the directory's last log index
	Messages []StrandedEntry `json:"messages"` // sorted by queue ID
}

// StrandedEntry is an undelivered message in an old data directory, given by
// its queue ID and pending recipients. The cluster decides whether it's
// actually stranded.
type StrandedEntry struct {
	tables.Stranded
	// Log index at which the message was created. For a derived message, such
	// as a bounce, it's the index of the original. The message isn't stranded
	// if the logs diverged after this index.
	Root uint64 `json:"root"`
}

// Salvage is the response to POST /v1/salvage. It lists the messages that the
// cluster never received and the content that the responding member is missing.
type Salvage struct {
	Name        string            `json:"name"`         // cluster name
	CommonIndex uint64            `json:"common_index"` // last log index shared by the data directory and the cluster
	Messages    []StrandedMessage `json:"messages"`

	// All the content that the member is missing, by queue ID, whether or not
	// the old data directory has it.
	Absent map[mail.ID]mail.ContentID `json:"absent"`
}

// StrandedMessage is a message that the cluster has confirmed it never received.
type StrandedMessage struct {
	tables.Stranded
	Term tables.Term `json:"term"` // Raft term in which the message was accepted
}

// Salvaged is the response to a successful upload of a stranded message.
type Salvaged struct {
	ID mail.ID `json:"id"` // the message's new queue ID
}

// PathSalvageMessage is the endpoint for uploading a stranded message. The body
// is a CBOR-encoded command.Accept, which holds the envelope, followed by the
// message content.
const PathSalvageMessage = "/v1/salvage/message"

// PathSalvageContent, followed by a queue ID, is the endpoint for uploading
// message content that the member is missing.
const PathSalvageContent = "/v1/salvage/content/"
