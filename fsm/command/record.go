package command

import (
	"encoding/binary"
	"fmt"
	"slices"

	"mailraft/fsm/tables"
)

// Recorded is a command of an administrator together with a record for the audit trail: who has changed
// what, and why. Both are in the same log entry, so no crash can separate them. If the command is refused,
// nothing is recorded.
//
// Such an entry has four parts: the usual header with the version versionRecorded, the length of the record, the
// record, and the body of the command. A plain entry has only the header and the body.
type Recorded struct {
	Command any    `cbor:"-"` // the struct of the kind
	Record  Record `cbor:"-"` // encode writes the two fields separately
}

// Record describes the changes of one command, with the administrator and the reason.
type Record struct {
	Nonce   uint64                 `cbor:"1,keyasint"` // random and not zero, so that a repeated entry is recorded once
	By      string                 `cbor:"2,keyasint,omitempty"`
	Reason  string                 `cbor:"3,keyasint,omitempty"`
	Changes []tables.BoundaryEvent `cbor:"4,keyasint,omitempty"`
	Omitted int                    `cbor:"5,keyasint,omitempty"` // changed objects that are not in Changes
}

const (
	recordLength    = 4                       // bytes that contain the length of the record
	recordedSizeMax = EntrySizeMax - 1<<10    // bytes; a larger entry cannot be forwarded to the leader
	plainSizeMax    = recordedSizeMax - 2<<10 // bytes of an entry without its record; the rest is enough for a short one
)

// encode returns the log entry. If it would be too large, the record only has the first object, with
// shortened values, and the number of the others.
func (r Recorded) encode(kind Kind) ([]byte, error) {
	plain, err := Encode(kind, r.Command)
	if err != nil {
		return nil, err
	}
	record, err := tables.Enc.Marshal(r.Record)
	if err == nil && len(plain)+recordLength+len(record) > recordedSizeMax {
		record, err = tables.Enc.Marshal(r.Record.shorten())
	}
	if err != nil {
		return nil, fmt.Errorf("encode record of %d entry: %w", kind, err)
	}
	length := binary.BigEndian.AppendUint32(nil, uint32(len(record)))
	e := slices.Concat(plain[:HeaderSize], length, record, plain[HeaderSize:])
	e[1] = versionRecorded
	return e, nil
}

// shorten returns a record with the first object only.
func (r Record) shorten() Record {
	if len(r.Changes) > 0 {
		c := r.Changes[0]
		c.Name, c.From, c.To = tables.Short(c.Name), tables.Short(c.From), tables.Short(c.To)
		r.Omitted += len(r.Changes) - 1
		r.Changes = []tables.BoundaryEvent{c}
	}
	r.By, r.Reason = tables.Short(r.By), tables.Short(r.Reason)
	return r
}

// DecodeRecord returns the record of an entry, or nil if it has none.
func DecodeRecord(e []byte) (*Record, error) {
	b, _, err := splitRecord(e)
	if err != nil || b == nil {
		return nil, err
	}
	var r Record
	if err := tables.Dec.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("decode record: %w", err)
	}
	return &r, nil
}

// splitRecord returns the encoded record and the body of an entry with a complete header. The record is nil if the
// entry has none.
func splitRecord(e []byte) (record, body []byte, err error) {
	if e[1] != versionRecorded {
		return nil, e[HeaderSize:], nil
	}
	rest := e[HeaderSize:]
	if len(rest) < recordLength {
		return nil, nil, ErrEntry
	}
	end := recordLength + uint64(binary.BigEndian.Uint32(rest))
	if uint64(len(rest)) < end {
		return nil, nil, ErrEntry
	}
	return rest[recordLength:end], rest[end:], nil
}
