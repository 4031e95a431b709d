package peering

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/fxamacker/cbor/v2"
)

// greeting is the message that a member sends to describe itself before each
// Raft connection. Comparing greetings reveals whether either side's disk has
// been cloned or restored from an old image.
type greeting struct {
	sender mail.MemberID // not transmitted; taken from the sender's certificate

	ProcessID [16]byte `cbor:"1,keyasint"` // random ID of the sending process, which tells a member from its clone
	Address   string   `cbor:"2,keyasint"` // sender's advertised address

	// The sender's replicated state. Generation is incremented each time the
	// cluster is recovered after losing its majority. It's zero if there's no
	// state yet.
	Generation  uint64          `cbor:"3,keyasint"`
	History     tables.Position `cbor:"5,keyasint"` // last applied index and term, used to detect diverged histories
	AppliedTime mail.Time       `cbor:"6,keyasint"` // timestamp of the last applied entry

	// The sender's Raft log.
	Term      uint64 `cbor:"7,keyasint"` // current term; the highest it could have voted in
	LastTerm  uint64 `cbor:"8,keyasint"` // term of the last entry
	LastIndex uint64 `cbor:"9,keyasint"` // index of the last entry

	// The sender's current role.
	HasLease         bool `cbor:"10,keyasint"` // holds a lease from the leader, so it's part of a working majority
	HadLeaseRecently bool `cbor:"14,keyasint"` // held a lease in the last two minutes
	IsLeader         bool `cbor:"11,keyasint"`
	RolledBack       bool `cbor:"12,keyasint"` // isn't voting because it has lost entries or votes
	QueryOnly        bool `cbor:"13,keyasint"` // wants a response, but no Raft connection

	OtherVoters []string `cbor:"15,keyasint"` // addresses of the other voters in its configuration
	// Unapplied lists the terms that start in the sender's log after History,
	// so that entries it hasn't applied yet can be checked for divergence too.
	// The log can be well ahead of the state, for example after a crash.
	Unapplied []tables.Term `cbor:"16,keyasint"`

	HasUnreportedRevert bool `cbor:"17,keyasint"` // see [Greeter.HasUnreportedRevert]
}

// compareLogs orders greetings by how up to date their logs are, as defined in
// section 5.4.1 of the Raft paper.
func compareLogs(a, b greeting) int {
	return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.LastIndex, b.LastIndex))
}

// verdict is one member's assessment of the other's greeting. Each side of a
// handshake sends one. Below, the sender is the member that made the
// assessment, and the receiver is the member being assessed.
type verdict struct {
	// DenialReason explains why the receiver doesn't belong to the sender's cluster.
	// It's empty if the receiver is accepted.
	DenialReason string `cbor:"1,keyasint,omitempty"`
	// SenderBehind is set if the sender hasn't applied enough of the log to check the
	// receiver's History, so only the receiver can tell whether the two have
	// diverged.
	SenderBehind bool `cbor:"2,keyasint,omitempty"`
	// ReceiverCommit is the highest commit index that the receiver has reported to a
	// leader, according to the sender's replicated state. If the receiver's log
	// ends before it, the receiver's disk was rolled back.
	ReceiverCommit uint64 `cbor:"3,keyasint,omitempty"`
	// WaitReason explains why the sender is waiting for an administrator and won't
	// connect to any member. It's normally empty.
	WaitReason string `cbor:"4,keyasint,omitempty"`
}

// response is the second of the handshake's three messages. The dialer sends
// its greeting, the listener sends a response, and the dialer sends its
// verdict.
type response struct {
	Greeting greeting `cbor:"1,keyasint"`
	Verdict  verdict  `cbor:"2,keyasint"`
}

// maxMessageSize is the maximum size of a handshake message, in bytes. Messages
// are CBOR-encoded, with a 16-bit big-endian length prefix.
const maxMessageSize = 4 << 10

func sendMessage(w io.Writer, v any) error {
	b, err := cbor.Marshal(v)
	if err == nil && len(b) > maxMessageSize {
		err = fmt.Errorf("message too large (%d bytes)", len(b))
	}
	if err == nil {
		_, err = w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...))
	}
	if err != nil {
		return fmt.Errorf("send greeting: %w", err)
	}
	return nil
}

func readMessage(r io.Reader, v any) error {
	var n uint16
	if err := binary.Read(r, binary.BigEndian, &n); err != nil {
		return fmt.Errorf("read greeting: %w", err)
	}
	if n > maxMessageSize {
		return fmt.Errorf("read greeting: message too large (%d bytes)", n)
	}

	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	if err == nil {
		err = cbor.Unmarshal(b, v)
	}
	if err != nil {
		return fmt.Errorf("read greeting: %w", err)
	}
	return nil
}
