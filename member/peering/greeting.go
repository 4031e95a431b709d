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

// greeting is what a member tells another member about itself before each Raft connection. From the greetings,
// the members find out whether one of them runs on a disk that was copied, or restored from an old image.
type greeting struct {
	sender mail.MemberID // not sent; the receiver takes it from the certificate

	Process [16]byte `cbor:"1,keyasint"` // random, different for each process
	Address string   `cbor:"2,keyasint"` // other members reach the sender at this address

	// The state of the sender.
	Generation uint64          `cbor:"3,keyasint"` // rises with each recovery of the boundary; zero if the sender has no state yet
	History    tables.Position `cbor:"5,keyasint"` // identifies the entries that it has applied
	Time       mail.Time       `cbor:"6,keyasint"` // its last applied entry has this time

	// The Raft log of the sender.
	Term     uint64 `cbor:"7,keyasint"` // its current Raft term, the highest in which it may have voted
	LastTerm uint64 `cbor:"8,keyasint"` // term of its last log entry
	Last     uint64 `cbor:"9,keyasint"` // index of its last log entry

	// The present role of the sender.
	Serving    bool `cbor:"10,keyasint"` // it has contact with a majority of its voters
	Served     bool `cbor:"14,keyasint"` // it has had contact with a majority lately
	Leads      bool `cbor:"11,keyasint"` // it is the leader
	RolledBack bool `cbor:"12,keyasint"` // its disk has lost entries or votes, so it does not vote
	Question   bool `cbor:"13,keyasint"` // it only wants an answer, and no connection

	OtherVoters []string `cbor:"15,keyasint"` // addresses of the other voters in its configuration
	// Unapplied has the terms that begin in its log after History. After a crash, the log is ahead of the state.
	Unapplied []tables.Term `cbor:"16,keyasint"`
}

// compareLogs orders members by the ends of their logs, as in section 5.4.1 of the Raft paper.
func compareLogs(a, b greeting) int {
	return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.Last, b.Last))
}

// verdict is what the sender says about the receiver, after it has seen the receiver's greeting.
type verdict struct {
	// Denied is the reason why the receiver does not belong to the boundary, or empty.
	Denied string `cbor:"1,keyasint,omitempty"`
	// Behind means that the sender's history does not reach the receiver's position, so that only the
	// receiver can compare their histories.
	Behind bool `cbor:"2,keyasint,omitempty"`
	// Commit is the highest log index that the receiver has reported as committed, according to the
	// state of the sender. If the receiver's log ends before that index, its disk was rolled back.
	Commit uint64 `cbor:"3,keyasint,omitempty"`
	// Waiting is the reason why the sender connects to no member, or empty.
	Waiting string `cbor:"4,keyasint,omitempty"`
}

// answer is the greeting of the listening side, with its verdict about the dialling one.
type answer struct {
	Greeting greeting `cbor:"1,keyasint"`
	Verdict  verdict  `cbor:"2,keyasint"`
}

// messageMax limits a message in bytes. Each is sent as CBOR after its length.
const messageMax = 4 << 10

func sendMessage(w io.Writer, v any) error {
	b, err := cbor.Marshal(v)
	if err == nil && len(b) > messageMax {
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
	if n > messageMax {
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
