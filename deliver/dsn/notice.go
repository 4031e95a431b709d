package dsn

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"

	"github.com/emersion/go-message"

	"mailraft/internal/mail"
)

// Notice tells a sender what became of a message, most often that it could not be delivered (a
// bounce). Write turns it into a message of three parts: a text for people, a status for programs,
// and the original or its header, by which the sender recognizes the message.
type Notice struct {
	Host       string // the member that writes the notice has this host name
	To         string // reverse-path of the original message
	ID         mail.ID
	EnvelopeID string // ENVID; may be empty
	Arrival    mail.Time
	Expires    mail.Time // end of the attempts for delayed recipients
	Now        mail.Time
	Recipients []Recipient
	Subject    string
	MessageID  string
	Original   []byte // header or whole message, see ReadHeader and ReadMessage
	Whole      bool   // Original is the whole message
}

// Recipient is a recipient of the original message.
type Recipient struct {
	Action      Action
	Final       string     // address in the envelope
	Original    string     // ORCPT, decoded, with its type: "rfc822;bob@example.org"; may be empty
	Reply       mail.Reply // last reply; zero: none
	Remote      string     // server that has sent the reply; empty: this member
	LastAttempt mail.Time
	Tried       bool // the reply is the result of a delivery, and not of looking up the address
	Index       int  // it has this position among the recipients of the original message
}

// Action is the result that a notice reports for a recipient (RFC 3464 §2.3.3).
type Action string

// The actions.
const (
	Failed    Action = "failed"
	Delayed   Action = "delayed"
	Delivered Action = "delivered"
	Relayed   Action = "relayed"  // to another mail system, which sends no notice of success
	Expanded  Action = "expanded" // the message goes to the members of this group
)

// Written describes a written notice for the queue.
type Written struct {
	Fields   mail.Fields
	UTF8     bool // it needs SMTPUTF8
	EightBit bool // it needs 8BITMIME
}

// Write writes the notice as a message.
func (n *Notice) Write(w io.Writer) (Written, error) {
	out := Written{UTF8: n.isInternational()}
	out.Fields = mail.Fields{
		MessageID: "<" + n.ID.String() + "." + n.hashRecipients() + "@" + n.Host + ">",
		Date:      n.Now.HeaderDate(),
		Subject:   n.chooseSubject(),
	}

	var h message.Header // Set adds each field above the previous ones
	h.SetContentType("multipart/report", map[string]string{"report-type": "delivery-status", "boundary": n.chooseBoundary()})
	h.Set("MIME-Version", "1.0")
	h.Set("Auto-Submitted", "auto-replied") // RFC 3834 §5
	if isValidReference(n.MessageID) {
		h.Set("References", n.MessageID)
		h.Set("In-Reply-To", n.MessageID)
	}
	h.Set("Message-ID", out.Fields.MessageID)
	h.Set("Subject", out.Fields.Subject)
	h.Set("To", "<"+n.To+">")
	h.Set("From", "Mail Delivery System <MAILER-DAEMON@"+n.Host+">")
	h.Set("Date", out.Fields.Date)

	report, err := message.CreateWriter(w, h)
	if err != nil {
		return out, err
	}
	statusType := n.chooseType("message/delivery-status", "message/global-delivery-status")
	err = errors.Join(
		writePart(report, "text/plain", n.formatText()),
		writePart(report, statusType, n.formatStatus()))
	if kind := n.originalType(); kind != "" && err == nil {
		err = writePart(report, kind, n.Original)
		out.EightBit = n.Whole && !isPlain(n.Original)
	}

	out.EightBit = out.EightBit || out.UTF8
	return out, errors.Join(err, report.Close())
}

// originalType returns the content type of the part with the original, or "" if there is none.
func (n *Notice) originalType() string {
	switch {
	case len(n.Original) == 0:
		return ""
	case n.Whole:
		return n.chooseType("message/rfc822", "message/global")
	}
	return n.chooseType("text/rfc822-headers", "message/global-headers")
}

// writePart writes one part of the report. A status part and a whole message must not be
// encoded (RFC 3464 §2.1.1, RFC 2046 §5.2.1). If they are not ASCII, the notice needs 8BITMIME
// or SMTPUTF8.
func writePart(report *message.Writer, kind string, body []byte) error {
	var h message.Header
	if !isPlain(body) {
		switch kind {
		case "message/global-delivery-status", "message/rfc822", "message/global":
			h.Set("Content-Transfer-Encoding", "8bit")
		default:
			h.Set("Content-Transfer-Encoding", "quoted-printable")
		}
	}

	var params map[string]string
	if kind == "text/plain" {
		params = map[string]string{"charset": "utf-8"}
	}
	h.SetContentType(kind, params)

	p, err := report.CreatePart(h)
	if err != nil {
		return err
	}
	_, err = p.Write(body)
	return errors.Join(err, p.Close())
}

func (n *Notice) chooseType(ascii, international string) string {
	if n.isInternational() {
		return international
	}
	return ascii
}

// isInternational reports whether the notice may contain UTF-8 everywhere, because the address
// of the sender needs SMTPUTF8 anyway. For other senders, addresses are encoded in ASCII (RFC
// 6533 §3), because their servers may not support SMTPUTF8.
func (n *Notice) isInternational() bool { return !mail.IsASCII(n.To) }

// chooseBoundary returns a boundary that the original does not contain.
func (n *Notice) chooseBoundary() string {
	b := "=_" + n.hashRecipients() + "_" + n.ID.String()
	for bytes.Contains(n.Original, []byte(b)) {
		b += "_"
	}
	return b
}

// hashRecipients returns a hash of the recipients and their actions. It distinguishes the
// notices about one message.
func (n *Notice) hashRecipients() string {
	h := sha256.New()
	for _, r := range n.Recipients {
		fmt.Fprintf(h, "%d %s,", r.Index, r.Action)
	}
	return hex.EncodeToString(h.Sum(nil)[:6])
}

// The size of the original is limited, because the notice may not be accepted otherwise.
const (
	headerMax  = 64 << 10
	messageMax = 50 << 10 // larger ones would make us an amplifier for forged mail
)

// ReadHeader returns the header of a message, or the complete lines in its first 64 KiB.
func ReadHeader(r io.Reader) ([]byte, error) {
	br := bufio.NewReaderSize(io.LimitReader(r, headerMax), 4096)
	var header []byte
	for {
		line, err := br.ReadBytes('\n')
		if err == io.EOF {
			return header, nil // without an incomplete line
		}
		if err != nil {
			return header, fmt.Errorf("read header: %w", err)
		}
		if len(bytes.TrimRight(line, "\r\n")) == 0 {
			return header, nil
		}
		header = append(header, line...)
	}
}

// ReadMessage returns a whole message of the given size. If it is larger than 50 KiB, or
// contains lines or bytes that a notice cannot contain, ReadMessage returns the header, and
// whole is false.
func ReadMessage(r io.ReadSeeker, size int64) (original []byte, whole bool, err error) {
	if size <= messageMax {
		if original, err = io.ReadAll(io.LimitReader(r, messageMax+1)); err != nil {
			return nil, false, fmt.Errorf("read message: %w", err)
		}
		if int64(len(original)) <= messageMax && isReturnable(original) {
			return original, true, nil
		}
		if _, err = r.Seek(0, io.SeekStart); err != nil {
			return nil, false, fmt.Errorf("rewind message: %w", err)
		}
	}
	original, err = ReadHeader(r)
	return original, false, err
}
