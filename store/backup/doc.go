// Package backup reads and writes backup files of a boundary. A backup contains the replicated state at one log entry,
// and the content that this state refers to.
//
// The package detects damaged and incomplete files. It does not know the meaning of the
// state. Package member/recovery makes backups, and creates a boundary from a backup.
package backup

import (
	"errors"

	"mailraft/internal/mail"
)

// A file begins with magic, followed by records. A record consists of its kind (one byte),
// the length of its payload (four bytes), the payload, and a CRC-32C of everything before.
// Numbers are big endian. The records are:
//
//	head                             JSON, Head
//	state …                          the rows, as in a snapshot, in pieces
//	(content, data …, [drop])…       CBOR, mail.Content; its bytes in pieces
//	tail                             JSON, Tail
//
// The tail contains the SHA-256 of everything before it. So missing, repeated or reordered
// records are detected.
const magic = "mailraft backup 1\n"

// pieceMax limits a payload in bytes, and so the memory that a damaged file can use.
const pieceMax = 256 << 10

type kind byte

const (
	kindHead    kind = 'H'
	kindState   kind = 'S'
	kindContent kind = 'C'
	kindData    kind = 'D'
	kindDrop    kind = 'X' // the content before it is incomplete; a complete one may follow
	kindTail    kind = 'T'
)

// ErrDamaged means that a file is damaged, incomplete or not a backup.
var ErrDamaged = errors.New("the backup is corrupt or incomplete")

// Head describes the origin of a backup.
type Head struct {
	Boundary   string    `json:"boundary"` // identity of the boundary
	Name       string    `json:"name"`
	Generation uint64    `json:"generation"` // grows when the boundary is recovered without a majority
	Member     string    `json:"member"`     // the member that wrote it
	Version    string    `json:"version"`    // of the member
	Index      uint64    `json:"index"`      // the state contains exactly the entries up to this one
	Term       uint64    `json:"term"`
	Time       mail.Time `json:"time"` // common time of the boundary at that entry
	Contents   int64     `json:"contents"`
	Bytes      int64     `json:"content_bytes"`
	// WithoutSafetyNet means that the content of delivered mail was left out, because the boundary has several shards.
	WithoutSafetyNet bool `json:"without_safetynet,omitempty"`
}

// Tail describes the contents of a backup.
type Tail struct {
	Contents int64 `json:"contents"`
	Bytes    int64 `json:"content_bytes"`
	State    int64 `json:"state_bytes"`
	// Expired counts contents that were deleted during the backup, because their messages had expired.
	Expired int64 `json:"expired,omitempty"`
	// Absent counts contents that are still needed, but that no member could send.
	Absent      int64            `json:"absent"`
	AbsentFirst []mail.ContentID `json:"absent_first,omitempty"` // ids of the first absent contents
	Counts      Counts           `json:"counts"`
	SHA256      string           `json:"sha256"` // of everything before the tail
}

// Counts describes the messages in the state. The Safety Net keeps messages for a time after their delivery,
// so that they can be sent again if a mailbox server loses them.
type Counts struct {
	Messages  int64      `json:"messages"`
	Active    int64      `json:"active"`                 // not delivered yet
	Finished  int64      `json:"safetynet"`              // in the Safety Net
	Lost      int64      `json:"content_lost,omitempty"` // their content was given up as lost
	Oldest    mail.Time  `json:"oldest,omitzero"`        // time of acceptance
	Newest    mail.Time  `json:"newest,omitzero"`
	Databases []Database `json:"databases"`
}

// Database describes the messages for one mailbox database.
type Database struct {
	Name      string    `json:"name"`
	Pending   int64     `json:"pending"`   // recipients that are not delivered yet
	Delivered int64     `json:"delivered"` // deliveries in the Safety Net
	Bytes     int64     `json:"bytes"`     // size of both; a content counts once for each delivery
	Oldest    mail.Time `json:"oldest,omitzero"`
	Newest    mail.Time `json:"newest,omitzero"`
}
