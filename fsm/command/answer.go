package command

import (
	"fmt"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Answer is the result of applying a command. Every member computes the same answer, and the member that
// proposed the command receives it. A refusal has the form of an SMTP reply, so that a refused message can
// be answered with it.
type Answer struct {
	Refused *mail.Reply   `cbor:"1,keyasint,omitempty"` // why the command changed nothing; nil if it was applied
	ID      mail.ID       `cbor:"2,keyasint,omitempty"` // Accept has given the message this queue id
	Index   uint64        `cbor:"3,keyasint,omitempty"` // the entry has this log index
	Items   []*mail.Reply `cbor:"4,keyasint,omitempty"` // Report: one for each message, nil if its report was applied
	Count   int           `cbor:"5,keyasint,omitempty"` // the command has changed this many rows

	// More asks the proposer to repeat the command, because it has done only a piece of its work. Takeover,
	// Expire, Expand, Protect and Advance set it.
	More bool `cbor:"6,keyasint,omitempty"`
	// Text is the number of the request for RequestAdd, and text for the operator for Activate, DatabaseChange
	// and Configure.
	Text string `cbor:"7,keyasint,omitempty"`
	// Database is what a put of DatabaseChange has stored, so that a dry run needs no rules of its own.
	Database *tables.Database `cbor:"8,keyasint,omitempty"`
}

// Changed is the answer of a command that has changed one object. Callers must not modify it.
var Changed = Answer{Count: 1}

// Refuse returns the answer of a command that changed nothing.
func Refuse(code int, enhanced, format string, a ...any) Answer {
	return Answer{Refused: mail.Replyf(code, enhanced, format, a...)}
}

// NoMember returns the refusal of a command about a member that does not exist.
func NoMember(id mail.MemberID) Answer { return Refuse(550, "5.1.0", "member %s not found", id) }

// DecodeAnswer decodes the result of FSM.Apply.
func DecodeAnswer(b []byte) (Answer, error) {
	var a Answer
	if err := tables.Dec.Unmarshal(b, &a); err != nil {
		return a, fmt.Errorf("decode result: %w", err)
	}
	return a, nil
}
