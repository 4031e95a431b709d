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

// This file defines the ids of messages, of their stored bytes, and of members.

// ID is the queue id of a message, which the client gets with the reply 250. It is unique in the boundary, and ids in
// byte order are in the order of time. It is not the Message-ID of the header.
//
// It consists of the state machine's time in milliseconds (6 bytes), the index of the log entry
// that created the message (7 bytes), and the position within the entry (2 bytes), all big
// endian.
type ID [15]byte

// encoding is Crockford's base 32 in lower case. It preserves the order, and has no letters that
// look like digits.
var encoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

// ErrID means that a text is not a queue id, content id or member id.
var ErrID = errors.New("malformed ID")

// NewID returns the id of the n-th message, from 0, that the log entry at index created at time
// t.
func NewID(t Time, index uint64, n int) (id ID) {
	// Each number is shifted to the beginning of eight bytes, whose rest the next number overwrites.
	binary.BigEndian.PutUint64(id[:], uint64(t)<<16)
	binary.BigEndian.PutUint64(id[6:], index<<8)
	binary.BigEndian.PutUint16(id[13:], uint16(n))
	return id
}

// ParseID parses the text that String returns.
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

// Time returns the state machine's time when the message was created.
func (id ID) Time() Time { return Time(binary.BigEndian.Uint64(id[:]) >> 16) }

// Index returns the index of the log entry that created the message.
func (id ID) Index() uint64 { return binary.BigEndian.Uint64(id[6:]) >> 8 }

// IsZero reports whether no id is set.
func (id ID) IsZero() bool { return id == ID{} }

// Compare returns -1, 0 or 1, depending on whether id sorts before other, like it, or after it.
func (id ID) Compare(other ID) int { return bytes.Compare(id[:], other[:]) }

// String returns the id as 24 letters and digits, as used in replies, logs and commands.
func (id ID) String() string { return encoding.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler. The zero id becomes an empty text.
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

// ContentID identifies stored content. Every submission has its own id. So the state machine recognizes a repeated
// Accept command, and creates the message only once.
//
// The first 6 bytes are the clock of the member in milliseconds, so that ids of the same time
// are together in indexes. The clock need not be right. The rest is random.
type ContentID [16]byte

// NewContentID returns an id with the given time and ten random bytes.
func NewContentID(now Time, rand io.Reader) (ContentID, error) {
	var id ContentID
	binary.BigEndian.PutUint64(id[:], uint64(now)<<16)
	if _, err := io.ReadFull(rand, id[6:]); err != nil {
		return ContentID{}, fmt.Errorf("generate content ID: %w", err)
	}
	return id, nil
}

// ParseContentID parses the text that String returns.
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

// IsZero reports whether no id is set.
func (id ContentID) IsZero() bool { return id == ContentID{} }

// Compare returns -1, 0 or 1, depending on whether id sorts before other, like it, or after it.
func (id ContentID) Compare(other ContentID) int { return bytes.Compare(id[:], other[:]) }

// String returns the id as 26 letters and digits.
func (id ContentID) String() string { return encoding.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ContentID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ContentID) UnmarshalText(b []byte) (err error) {
	*id, err = ParseContentID(string(b))
	return err
}

// MemberID identifies a member by its data directory. It is a random number, which Raft uses as the
// server id, and which administrators see as the "queue database id". A member that has lost its
// directory returns with the same name and a new id, so no other member expects it to have the old
// data. Zero means no member.
type MemberID uint64

// NewMemberID returns a random id that is not zero.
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

// ParseMemberID parses the text that String returns.
func ParseMemberID(s string) (MemberID, error) {
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil || len(s) != 16 {
		return 0, fmt.Errorf("queue database ID %q: %w", s, ErrID)
	}
	return MemberID(v), nil
}

// String returns the id as 16 hexadecimal digits.
func (m MemberID) String() string { return fmt.Sprintf("%016x", uint64(m)) }

// Contact returns ID@ADDRESS, the text by which members call each other. The id says which member
// must answer, and the address only where to look first. So a call never reaches another member
// that has taken over the address.
func (m MemberID) Contact(addr string) string { return m.String() + "@" + addr }

// SplitContact returns the parts of a contact. For a plain address, the id is zero.
func SplitContact(contact string) (id MemberID, addr string) {
	text, addr, _ := strings.Cut(contact, "@")
	id, err := ParseMemberID(text)
	if err != nil {
		return 0, contact
	}
	return id, addr
}

// MarshalText implements encoding.TextMarshaler. Zero becomes an empty text.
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
