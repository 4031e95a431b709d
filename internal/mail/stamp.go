package mail

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Stamp identifies a delivered message in a mailbox. When a mailbox database
// fails over to another copy, that copy may be missing recent mail, so mailraft
// resubmits it. Stamps reveal which messages a mailbox already has, so that the
// user doesn't get them twice. Every delivery to a mailbox database adds one to
// the header:
//
//	X-Mailraft-Id: QUEUE-ID; activation=3; repeated
//
// No standard header field is safe for this purpose, because a sender could
// make it mimic another message's. The sender chooses the Message-ID, and
// mailbox servers copy the sender's address into their own Received field. If a
// message has several stamps, only the topmost counts.
type Stamp struct {
	ID         ID     // the original queue ID, even for a resubmitted message
	Activation uint64 // the receiving copy's activation number, which increases whenever the active copy changes
	// Repeated is set if an earlier delivery may already have put the message
	// in the mailbox, so this one may be a duplicate.
	Repeated bool
}

// Header fields reserved for mailraft. StampField holds the Stamp.
// ResubmitField marks a resubmitted message, and holds the number of the
// resubmit request that sent it. Both are stripped from incoming mail so that
// senders can't forge them.
const (
	StampField    = "X-Mailraft-Id"
	ResubmitField = "X-Mailraft-Resubmit"
)

// DuplicateKeyword is the IMAP keyword on duplicate deliveries that mailraft
// itself has put in ExpungedFolder. A message in that folder normally shows
// that the user received and deleted it, but one with this keyword proves
// neither.
const DuplicateKeyword = "$MailraftDuplicate"

// Field formats the stamp as a header field, including the trailing CRLF.
func (s Stamp) Field() []byte {
	field := fmt.Appendf(nil, "%s: %s; activation=%d", StampField, s.ID, s.Activation)
	if s.Repeated {
		field = append(field, "; repeated"...)
	}
	return append(field, "\r\n"...)
}

// maxHeader is the number of bytes searched for a stamp. The stamp and any
// fields added above it during delivery always fit.
const maxHeader = 16 << 10

// ReadStamp returns the topmost stamp in a delivered message's header. It
// returns false if the stamp is missing or malformed.
func ReadStamp(message io.Reader) (Stamp, bool) {
	return ParseStamp(readTopField(message, StampField))
}

// IsResubmission reports whether a delivered message was sent by a resubmit request.
func IsResubmission(message io.Reader) bool { return readTopField(message, ResubmitField) != "" }

// readTopField returns the value of the first header field with the given name,
// or "" if there is none.
func readTopField(message io.Reader, field string) string {
	lines := bufio.NewScanner(io.LimitReader(message, maxHeader))
	for lines.Scan() && lines.Text() != "" {
		if name, value, _ := strings.Cut(lines.Text(), ":"); strings.EqualFold(name, field) {
			return value
		}
	}
	return ""
}

// ParseStamp parses the value of a StampField header. It returns false if the
// value doesn't start with a queue ID.
func ParseStamp(value string) (Stamp, bool) {
	words := strings.Fields(strings.ReplaceAll(value, ";", " "))
	if len(words) == 0 {
		return Stamp{}, false
	}
	id, err := ParseID(words[0])
	if err != nil {
		return Stamp{}, false
	}
	s := Stamp{ID: id}
	if len(words) > 1 {
		s.Activation, _ = strconv.ParseUint(strings.TrimPrefix(words[1], "activation="), 10, 64) // 0 if malformed
	}
	s.Repeated = len(words) > 2 && words[2] == "repeated"
	return s, true
}
