package mail

import (
	"bytes"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// This file defines the identifiers for messages (ID), stored message content
// (ContentID) and cluster members (MemberID).

// ID is a message's queue ID, which is returned to the client in the 250 reply.
// It's unrelated to the Message-ID header. IDs are unique within a cluster, and
// sort chronologically when compared as bytes.
//
// An ID consists of three big-endian integers:
//
//   - the replicated state machine's time, which is the same on every member,
//     in milliseconds (6 bytes)
//   - the index of the Raft log entry that created the message (7 bytes)
//   - the message's position within that entry (2 bytes)
type ID [15]byte

// encoding is lowercase Crockford base32, which preserves sort order and omits
// letters that look like digits.
var encoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

// ErrID is wrapped by the errors returned for a malformed queue ID, content ID
// or member ID.
var ErrID = errors.New("malformed ID")

// NewID returns the ID for the nth message (counting from 0) created at time t
// by the log entry at index.
func NewID(t Time, index uint64, n int) (id ID) {
	// The shifts move the time and the index to the top of their 8-byte words.
	// Order matters, because each word's unused low bytes overlap the next
	// field and are overwritten by it.
	binary.BigEndian.PutUint64(id[:], uint64(t)<<16)
	binary.BigEndian.PutUint64(id[6:], index<<8)
	binary.BigEndian.PutUint16(id[13:], uint16(n))
	return id
}

// ParseID parses a queue ID in the format produced by ID.String.
func ParseID(s string) (ID, error) {
	var id ID
	if len(s) != 24 {
		return id, fmt.Errorf("queue ID %q: %w", s, ErrID)
	}
	if _, err := encoding.Decode(id[:], []byte(s)); err != nil {
		return ID{}, fmt.Errorf("queue ID %q: %w", s, ErrID)
	}
	return id, nil
}

// Time returns the message's creation time, according to the state machine's clock.
func (id ID) Time() Time { return Time(binary.BigEndian.Uint64(id[:]) >> 16) }

// Index returns the index of the log entry that created the message.
func (id ID) Index() uint64 { return binary.BigEndian.Uint64(id[6:]) >> 8 }

// IsZero reports whether id is unset.
func (id ID) IsZero() bool { return id == ID{} }

// Compare returns -1 if id sorts before other, 0 if they're equal, and +1 otherwise.
func (id ID) Compare(other ID) int { return bytes.Compare(id[:], other[:]) }

// String returns the 24-character form used in SMTP replies, logs and commands.
func (id ID) String() string { return encoding.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler. The zero ID is encoded as an
// empty string.
func (id ID) MarshalText() ([]byte, error) {
	if id.IsZero() {
		return nil, nil
	}
	return []byte(id.String()), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(b []byte) (err error) {
	if len(b) == 0 {
		*id = ID{}
		return nil
	}
	*id, err = ParseID(string(b))
	return err
}

// ContentID identifies a message's stored content. Each submission gets its
// own. If the command that adds a message to the queue (Accept) is retried, the
// state machine recognizes the ID and doesn't create the message twice.
//
// The first 6 bytes are the member's local time in milliseconds, and the rest
// are random. The timestamp only keeps recent IDs close together in indexes, so
// the clock doesn't need to be accurate.
type ContentID [16]byte

// NewContentID returns an ID made from now and 10 bytes read from rand.
func NewContentID(now Time, rand io.Reader) (ContentID, error) {
	var id ContentID
	binary.BigEndian.PutUint64(id[:], uint64(now)<<16)
	if _, err := io.ReadFull(rand, id[6:]); err != nil {
		return ContentID{}, fmt.Errorf("generate content ID: %w", err)
	}
	return id, nil
}

// ParseContentID parses a content ID in the format produced by ContentID.String.
func ParseContentID(s string) (ContentID, error) {
	var id ContentID
	if len(s) != 26 {
		return id, fmt.Errorf("content ID %q: %w", s, ErrID)
	}
	if _, err := encoding.Decode(id[:], []byte(s)); err != nil {
		return ContentID{}, fmt.Errorf("content ID %q: %w", s, ErrID)
	}
	return id, nil
}

// IsZero reports whether id is unset.
func (id ContentID) IsZero() bool { return id == ContentID{} }

// Compare returns -1 if id sorts before other, 0 if they're equal, and +1 otherwise.
func (id ContentID) Compare(other ContentID) int { return bytes.Compare(id[:], other[:]) }

// String returns the ID as 26 base32 characters.
func (id ContentID) String() string { return encoding.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ContentID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ContentID) UnmarshalText(b []byte) (err error) {
	*id, err = ParseContentID(string(b))
	return err
}

// MemberID is a random number that identifies a member's data directory. Raft
// uses it as the server ID, and administrators see it as the "queue database
// ID". The zero value means no member.
//
// A member that loses its data directory rejoins with the same name but a new
// ID, so the others don't expect it to have its old data.
type MemberID uint64

// NewMemberID returns a random nonzero ID.
func NewMemberID(rand io.Reader) (MemberID, error) {
	var b [8]byte
	for {
		if _, err := io.ReadFull(rand, b[:]); err != nil {
			return 0, fmt.Errorf("generate queue database ID: %w", err)
		}
		if id := MemberID(binary.BigEndian.Uint64(b[:])); id != 0 {
			return id, nil
		}
	}
}

// ParseMemberID parses a member ID in the format produced by MemberID.String.
func ParseMemberID(s string) (MemberID, error) {
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil || len(s) != 16 {
		return 0, fmt.Errorf("queue database ID %q: %w", s, ErrID)
	}
	return MemberID(v), nil
}

// String returns the ID as 16 hexadecimal digits.
func (m MemberID) String() string { return fmt.Sprintf("%016x", uint64(m)) }

// Contact returns the "ID@ADDRESS" string that members use to call each other.
// The ID determines which member may respond, and the address is only the first
// place to try. This prevents a call from reaching a different member that has
// taken over the address.
func (m MemberID) Contact(addr string) string { return m.String() + "@" + addr }

// SplitContact splits a string produced by MemberID.Contact. Given a plain
// address, it returns a zero ID and the address unchanged.
func SplitContact(contact string) (id MemberID, addr string) {
	text, addr, _ := strings.Cut(contact, "@")
	id, err := ParseMemberID(text)
	if err != nil {
		return 0, contact
	}
	return id, addr
}

// MarshalText implements encoding.TextMarshaler. The zero ID is encoded as an
// empty string.
func (m MemberID) MarshalText() ([]byte, error) {
	if m == 0 {
		return nil, nil
	}
	return []byte(m.String()), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *MemberID) UnmarshalText(b []byte) (err error) {
	if len(b) == 0 {
		*m = 0
		return nil
	}
	*m, err = ParseMemberID(string(b))
	return err
}
