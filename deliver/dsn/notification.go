package dsn

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/emersion/go-message"

	"mailraft/internal/mail"
)

// A Notification tells a sender what happened to their message. Most are
// bounces, reporting that it couldn't be delivered.
type Notification struct {
	Host string // hostname of the reporting member
	To   string // the original message's reverse-path
	// ID, Arrival, Subject and MessageID describe the original message.
	ID         mail.ID
	EnvelopeID string // ENVID parameter, if any
	Arrival    mail.Time
	Expires    mail.Time // when we'll stop retrying delayed recipients
	Now        mail.Time
	Recipients []Recipient
	Subject    string
	MessageID  string
	Original   []byte // from ReadHeader or ReadMessage; may be empty
	Whole      bool   // Original includes the body
}

// Recipient is the delivery status of one of the original message's recipients.
type Recipient struct {
	Action      Action
	Final       string     // envelope address, shown as Final-Recipient
	ORCPT       string     // decoded ORCPT, if any, such as "rfc822;bob@example.org"
	Reply       mail.Reply // most recent reply, or zero
	Remote      string     // server that sent Reply, or empty if we generated it
	LastAttempt mail.Time
	Tried       bool // Reply came from a delivery attempt rather than an address lookup
	Index       int  // position in the original message's recipient list
}

// Action is the outcome reported for a recipient (RFC 3464 §2.3.3).
type Action string

// Values of the Action field.
const (
	Failed    Action = "failed"
	Delayed   Action = "delayed"
	Delivered Action = "delivered"
	Relayed   Action = "relayed"  // handed to a mail system that won't report success
	Expanded  Action = "expanded" // the recipient is a group, and its members will get the message
)

// Metadata holds what the caller needs to queue the message that Write produced.
type Metadata struct {
	Fields   mail.Fields
	UTF8     bool // requires SMTPUTF8
	EightBit bool // requires 8BITMIME
}

// SenderName is the display name in the From field of a DSN.
const SenderName = "Mail Delivery System"

// Write writes n to w as a multipart/report message with up to three parts: a
// human-readable explanation, the delivery status, and n.Original if it isn't
// empty.
func (n *Notification) Write(w io.Writer) (Metadata, error) {
	out := Metadata{UTF8: n.isInternational()}
	out.Fields = mail.Fields{
		MessageID: "<" + n.ID.String() + "." + n.hashRecipients() + "@" + n.Host + ">",
		Date:      n.Now.HeaderDate(),
		Subject:   n.chooseSubject(),
	}

	var h message.Header // Set prepends, so the fields below are in reverse order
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
	h.Set("From", SenderName+" <MAILER-DAEMON@"+n.Host+">")
	h.Set("Date", out.Fields.Date)

	report, err := message.CreateWriter(w, h)
	if err != nil {
		return out, err
	}
	statusType := n.chooseType("message/delivery-status", "message/global-delivery-status")
	err = errors.Join(
		writePart(report, "text/plain", n.formatText()),
		writePart(report, statusType, n.formatStatus()))
	if contentType := n.originalType(); contentType != "" && err == nil {
		err = writePart(report, contentType, n.Original)
		out.EightBit = n.Whole && !is7Bit(n.Original)
	}

	out.EightBit = out.EightBit || out.UTF8
	return out, errors.Join(err, report.Close())
}

// WithoutOriginal returns text, which Write produced, without the part that
// holds Notification.Original.
func WithoutOriginal(text []byte) []byte {
	const suffix = "--\r\n" // of the last line, which is otherwise a delimiter
	body := bytes.TrimSuffix(text, []byte(suffix))
	body, boundary, _ := bytes.CutLast(body, []byte("\r\n"))
	delimiter := slices.Concat([]byte("\r\n"), boundary)

	const kept = 3 // the header, the explanation and the status
	pieces := bytes.Split(body, delimiter)
	return slices.Concat(bytes.Join(pieces[:min(len(pieces), kept)], delimiter), delimiter, []byte(suffix))
}

// originalType returns the content type for n.Original, or "" if it's empty.
func (n *Notification) originalType() string {
	switch {
	case len(n.Original) == 0:
		return ""
	case n.Whole:
		return n.chooseType("message/rfc822", "message/global")
	}
	return n.chooseType("text/rfc822-headers", "message/global-headers")
}

// writePart adds a MIME part to report. Status parts and embedded messages must
// not be encoded (RFC 3464 §2.1.1, RFC 2046 §5.2.1), so non-ASCII ones are sent
// as 8bit, and the DSN then requires 8BITMIME or SMTPUTF8.
func writePart(report *message.Writer, contentType string, body []byte) error {
	var h message.Header
	if !is7Bit(body) {
		switch contentType {
		case "message/global-delivery-status", "message/rfc822", "message/global":
			h.Set("Content-Transfer-Encoding", "8bit")
		default:
			h.Set("Content-Transfer-Encoding", "quoted-printable")
		}
	}

	var params map[string]string
	if contentType == "text/plain" {
		params = map[string]string{"charset": "utf-8"}
	}
	h.SetContentType(contentType, params)

	p, err := report.CreatePart(h)
	if err != nil {
		return err
	}
	_, err = p.Write(body)
	return errors.Join(err, p.Close())
}

// chooseType picks between a content type and its UTF-8 variant (RFC 6533).
func (n *Notification) chooseType(ascii, international string) string {
	if n.isInternational() {
		return international
	}
	return ascii
}

// isInternational reports whether the DSN may use UTF-8 throughout. That's the
// case if the sender's address already requires SMTPUTF8. Other senders'
// servers may not support it, so they get addresses escaped as ASCII (RFC 6533
// §3).
func (n *Notification) isInternational() bool { return !mail.IsASCII(n.To) }

// chooseBoundary returns a MIME boundary that doesn't occur in n.Original.
func (n *Notification) chooseBoundary() string {
	b := "=_" + n.hashRecipients() + "_" + n.ID.String()
	for bytes.Contains(n.Original, []byte(b)) {
		b += "_"
	}
	return b
}

// hashRecipients hashes the recipients' indexes and actions, to distinguish
// multiple DSNs for the same message.
func (n *Notification) hashRecipients() string {
	h := sha256.New()
	for _, r := range n.Recipients {
		fmt.Fprintf(h, "%d %s,", r.Index, r.Action)
	}
	return hex.EncodeToString(h.Sum(nil)[:6])
}

// Limits on how much of the original we return, in bytes. An oversized DSN
// could itself be rejected.
const (
	maxHeader  = 64 << 10
	maxMessage = 50 << 10 // kept small so that we don't amplify forged mail
)

// ReadHeader returns the header of the message in r, without the blank line
// that ends it. A header larger than 64 KiB is truncated at a line boundary.
func ReadHeader(r io.Reader) ([]byte, error) {
	br := bufio.NewReaderSize(io.LimitReader(r, maxHeader), 4096)
	var header []byte
	for {
		line, err := br.ReadBytes('\n')
		if err == io.EOF {
			return header, nil // drop any partial line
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

// ReadMessage reads the message in r, which is size bytes long, for inclusion
// in a DSN. If the message is larger than 50 KiB or can't be embedded without
// encoding, ReadMessage returns just the header, and whole is false.
func ReadMessage(r io.ReadSeeker, size int64) (original []byte, whole bool, err error) {
	if size <= maxMessage {
		if original, err = io.ReadAll(io.LimitReader(r, maxMessage+1)); err != nil {
			return nil, false, fmt.Errorf("read message: %w", err)
		}
		if int64(len(original)) <= maxMessage && isReturnable(original) {
			return original, true, nil
		}
		if _, err = r.Seek(0, io.SeekStart); err != nil {
			return nil, false, fmt.Errorf("rewind message: %w", err)
		}
	}
	original, err = ReadHeader(r)
	return original, false, err
}
