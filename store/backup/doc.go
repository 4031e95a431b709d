// Package backup implements the file format for cluster backups. A backup
// contains the replicated state as of one log entry, and the message content
// that the state refers to.
//
// [Writer] produces a backup as a stream, [Reader] reads one back, and [Check]
// verifies one. The package detects corrupt and truncated files, but treats the
// state as opaque bytes. Package member/recovery decides what goes into a
// backup and restores a cluster from it.
package backup

import (
	"errors"

	"mailraft/internal/mail"
)

// magic is the signature at the start of every backup file.
//
// It's followed by a sequence of records. Each consists of a 1-byte kind, a
// 4-byte payload length, the payload, and a CRC-32C of those three fields.
// Integers are big-endian. The records appear in this order:
//
//	header     Header, as JSON
//	state...   the state's rows in snapshot format, split into chunks
//	for each message's content:
//	  content  mail.Content, as CBOR
//	  data...  the content itself, split into chunks
//	  drop     only if the data is incomplete
//	trailer    Trailer, as JSON
//
// The trailer includes the SHA-256 of everything before it, which catches
// missing, duplicated and reordered records.
const magic = "mailraft backup 1\n"

// maxPayloadSize is the maximum size of a record's payload in bytes. It bounds
// the memory that a corrupt file can make a Reader use.
const maxPayloadSize = 256 << 10

type kind byte

const (
	kindHeader  kind = 'H'
	kindState   kind = 'S'
	kindContent kind = 'C'
	kindData    kind = 'D'
	kindDrop    kind = 'X' // the preceding content is incomplete; a complete copy may follow
	kindTrailer kind = 'T'
)

// ErrDamaged indicates that a file is corrupt, truncated or not a backup.
var ErrDamaged = errors.New("the backup is corrupt or incomplete")

// Header is the first record of a backup. It describes where and when the
// backup was taken.
//
// ContentCount and ContentBytes are the number and total size of the content
// items that the backup should contain. An item is the raw data of one message.
// See Trailer for what was actually written.
type Header struct {
	Boundary     string    `json:"boundary"` // cluster ID
	Name         string    `json:"name"`
	Generation   uint64    `json:"generation"` // incremented by each recovery from a lost majority
	Member       string    `json:"member"`     // name of the member that wrote the backup
	Version      string    `json:"version"`    // that member's mailraft version
	Index        uint64    `json:"index"`      // Index and Term identify the last Raft log entry reflected in the state
	Term         uint64    `json:"term"`
	Time         mail.Time `json:"time"` // cluster time at that entry
	ContentCount int64     `json:"contents"`
	ContentBytes int64     `json:"content_bytes"`
	// WithoutSafetyNet is set if the content of delivered mail (the Safety Net)
	// was omitted. That happens when the cluster has multiple shards, because a
	// restore starts from a single member that wouldn't have space for all of
	// it.
	WithoutSafetyNet bool `json:"without_safetynet,omitempty"`
}

// Trailer is the last record of a backup. It summarizes what was written.
// ContentCount and ContentBytes only include complete items.
type Trailer struct {
	ContentCount int64 `json:"contents"`
	ContentBytes int64 `json:"content_bytes"`
	StateBytes   int64 `json:"state_bytes"`
	// Expired is the number of content items omitted because their messages
	// expired during the backup.
	Expired int64 `json:"expired,omitempty"`
	// Absent is the number of content items that are still needed, but that no
	// member could supply.
	Absent         int64            `json:"absent"`
	FirstAbsentIDs []mail.ContentID `json:"absent_first,omitempty"` // IDs of the first 100 absent items
	Counts         Counts           `json:"counts"`
	SHA256         string           `json:"sha256"` // hex digest of everything before the trailer
}

// Counts summarizes the messages in a backup, including those in the Safety Net.
type Counts struct {
	Messages    int64      `json:"messages"`
	Active      int64      `json:"active"`                 // not yet delivered
	InSafetyNet int64      `json:"safetynet"`              // in the Safety Net
	Lost        int64      `json:"content_lost,omitempty"` // messages whose content has been declared lost
	Oldest      mail.Time  `json:"oldest,omitzero"`        // Oldest and Newest are acceptance times
	Newest      mail.Time  `json:"newest,omitzero"`
	Databases   []Database `json:"databases"`
}

// Database summarizes the messages for one mailbox database. Oldest and Newest
// are the times of the first and last deliveries in the Safety Net.
type Database struct {
	Name      string    `json:"name"`
	Pending   int64     `json:"pending"`   // recipients awaiting delivery
	Delivered int64     `json:"delivered"` // deliveries in the Safety Net
	Bytes     int64     `json:"bytes"`     // pending and delivered content, counted once per recipient
	Oldest    mail.Time `json:"oldest,omitzero"`
	Newest    mail.Time `json:"newest,omitzero"`
}
