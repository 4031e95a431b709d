package mail

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Stamp identifies a message in a mailbox. After a mailbox database has failed over to its copy on another
// server, members send recent mail again. Stamps show which of this mail a mailbox already has, so that the
// user does not get it twice. Each delivery to a mailbox database has a stamp in its header:
//
//	X-Mailraft-Id: QUEUE-ID; activation=3; repeated
//
// No other field can identify a message. Senders choose the Message-ID, and mailbox servers quote the
// sender's address in their Received field. If a message has several stamps, only the topmost counts.
type Stamp struct {
	ID         ID     // of the message as it was accepted, also when it is sent again
	Activation uint64 // of the copy that got this delivery; rises each time another copy becomes the active one
	// Repeated means that the mailbox may already have the message from an earlier delivery.
	// If it has, this delivery is not needed.
	Repeated bool
}

// Names of the header fields that only mailraft writes. Members remove them from incoming mail, so that a
// sender cannot forge them.
const (
	StampField    = "X-Mailraft-Id"
	ResubmitField = "X-Mailraft-Resubmit"
)

// DuplicateKeyword is the IMAP keyword for mail that mailraft itself has put into ExpungedFolder: a duplicate, which
// is a second delivery of a message to the same mailbox. Mail with this keyword proves neither that the
// user has the message, nor that the user has deleted it.
const DuplicateKeyword = "$MailraftDuplicate"

// Field returns the header field with its CRLF.
func (s Stamp) Field() []byte {
	field := fmt.Appendf(nil, "%s: %s; activation=%d", StampField, s.ID, s.Activation)
	if s.Repeated {
		field = append(field, "; repeated"...)
	}
	return append(field, "\r\n"...)
}

// headerMax is how many bytes ReadStamp reads. The stamp and the fields that a delivery writes above it
// are always shorter.
const headerMax = 16 << 10

// ReadStamp returns the topmost stamp in the header of a delivered message. It returns false if there is none.
func ReadStamp(message io.Reader) (Stamp, bool) {
	return ParseStamp(readTopField(message, StampField))
}

// IsResubmission reports whether a resubmit request has sent a delivered message.
func IsResubmission(message io.Reader) bool { return readTopField(message, ResubmitField) != "" }

// readTopField returns the value of the topmost header field with a name, or "".
func readTopField(message io.Reader, field string) string {
	lines := bufio.NewScanner(io.LimitReader(message, headerMax))
	for lines.Scan() && lines.Text() != "" {
		if name, value, _ := strings.Cut(lines.Text(), ":"); strings.EqualFold(name, field) {
			return value
		}
	}
	return ""
}

// ParseStamp parses the value of a StampField. It returns false if the value does not begin with a queue id.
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
		s.Activation, _ = strconv.ParseUint(strings.TrimPrefix(words[1], "activation="), 10, 64) // 0 if it is malformed
	}
	s.Repeated = len(words) > 2 && words[2] == "repeated"
	return s, true
}
