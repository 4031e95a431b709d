package smtpd

import (
	"fmt"
	"io"
	"mime"
	netmail "net/mail"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"mailraft/internal/mail"
)

// This file completes the header of submitted mail (RFC 6409 §8), since other
// servers may reject it otherwise, and applies Listener.RewriteSender. Other
// mail only loses its Bcc fields; see transaction.isSubmitted.

// headerEdit is a set of changes to a message's header.
type headerEdit struct {
	removed []string // names of the client's fields to remove
	added   []string // CRLF-terminated fields to prepend
}

// maxEncodedLine is the length limit for a line with an encoded word (RFC 2047 §2).
const maxEncodedLine = 76

// set replaces all fields with the given name.
func (e *headerEdit) set(name, value string) {
	field := name + ": " + value
	if strings.HasPrefix(value, "=?") && len(field) > maxEncodedLine {
		// An encoded word can fill a line, leaving no room even for the field's name.
		field = name + ":\r\n " + strings.ReplaceAll(value, "?= ", "?=\r\n ")
	}
	e.removed = append(e.removed, name)
	e.added = append(e.added, field+"\r\n")
}

// removes reports whether e removes or replaces the fields with the given name.
func (e *headerEdit) removes(name string) bool {
	return slices.ContainsFunc(e.removed, func(removed string) bool { return strings.EqualFold(removed, name) })
}

// qualify appends domain to the unqualified addresses in the fields that e
// doesn't change yet. addressText is the headerParser's.
func (e *headerEdit) qualify(addressText map[string][][]byte, domain string) {
	for _, name := range addressFields {
		var fields []string
		isChanged, size := false, 0
		for _, field := range addressText[name] {
			qualified := qualifyAddresses(name, string(field), domain)
			fields = append(fields, qualified)
			isChanged = isChanged || len(qualified) > len(field)
			size += len(qualified)
		}

		if isChanged && size <= maxAddressText && !e.removes(name) {
			e.removed = append(e.removed, name)
			e.added = append(e.added, fields...)
		}
	}
}

// rewriteEnvelopeSender applies Listener.RewriteSender to a new transaction. The
// null sender is kept, because it prevents bounce loops.
func (s *session) rewriteEnvelopeSender(tx *transaction) {
	shared, original := s.client.listener.RewriteSender, tx.env.ReversePath
	switch {
	case shared == "" || !tx.isSubmitted() || original == "":
	case original != shared:
		tx.env.ReversePath, tx.env.RewrittenFrom = shared, original
	case tx.env.Return == mail.ReturnDefault: // as for rewritten mail, keep the text out of the shared mailbox
		tx.env.Return = mail.ReturnHeaders
	}
}

// editHeader returns the changes to make to the header that h has parsed, and
// updates h.fields to match.
func (s *session) editHeader(h *headerParser) (e headerEdit) {
	if !s.tx.isSubmitted() {
		if !h.isSigned() {
			e.removed = []string{"Bcc", "Resent-Bcc"}
		}
		return e
	}

	if h.fields.Date == "" {
		h.fields.Date = time.Now().Format(time.RFC1123Z)
		e.set("Date", h.fields.Date)
	}
	if h.fields.MessageID == "" {
		h.fields.MessageID = fmt.Sprintf("<%s@%s>", newSessionID(), s.srv.cfg.Hostname)
		e.set("Message-ID", h.fields.MessageID)
	}

	author, needsRepair := completeAuthor(h.from, s.tx.env.OriginalSender(), s.srv.cfg.DefaultDomain)
	shared := s.client.listener.RewriteSender
	switch {
	case shared != "" && !(h.fromCount == 1 && isOnlyAddress(h.from, shared)):
		e.set("From", mailbox{name: author.name, address: shared}.String())
		if !h.hasReplyTo && author.address != "" && !strings.EqualFold(author.address, shared) {
			e.set("Reply-To", author.String())
		}
	case needsRepair:
		author = s.permittedAuthor(author)
		if author.address == "" {
			author.address = s.srv.nullAuthor()
		}
		e.set("From", author.String())
	}
	if h.fieldSize("Sender") > 0 && (shared != "" || s.hasForbiddenLocalSender(h)) { // providers check this address too
		e.removed = append(e.removed, "Sender")
	}

	// A signature always covers From (RFC 6376 §5.4), and normally Sender. An
	// invalid one would also stop long lines from being folded for a smart host.
	breaksSignature := e.removes("From") || e.removes("Sender")
	if breaksSignature {
		e.removed = append(e.removed, "DKIM-Signature")
	}

	// A valid signature matters more than a domain in the other fields.
	if breaksSignature || !h.isSigned() {
		e.qualify(h.addressText, s.srv.cfg.DefaultDomain)
	}
	return e
}

// nullAuthor returns the From address for mail that has neither an author nor a sender.
func (s *Server) nullAuthor() string { return "MAILER-DAEMON@" + s.cfg.DefaultDomain }

// isOnlyAddress reports whether from, the value of a From field, is well-formed
// and contains address and no other.
func isOnlyAddress(from, address string) bool {
	a, err := addressParser.Parse(from)
	return err == nil && len(from) < maxFieldLength && strings.EqualFold(a.Address, address)
}

// addressParser knows the same charsets as decodeSubject. By default, net/mail
// drops or rejects words in all but a few.
var addressParser = netmail.AddressParser{WordDecoder: &mime.WordDecoder{
	CharsetReader: func(charset string, in io.Reader) (io.Reader, error) {
		text, err := io.ReadAll(in)
		return strings.NewReader(convertCharset(text, charset)), err
	},
}}

// mailbox is a display name and an address (RFC 5322 §3.4). Either may be empty.
type mailbox struct{ name, address string }

// maxDisplayName is how many bytes of a display name we keep, so that it fits on
// one line even when quoted.
const maxDisplayName = 160

// String formats m as a header field's value. m.address must be valid.
func (m mailbox) String() string {
	a, _ := mail.ParseAddress(m.address)
	// net/mail expects an unquoted local part.
	return (&netmail.Address{Name: mail.CleanText(m.name, maxDisplayName), Address: a.Local + "@" + a.Domain}).String()
}

// completeAuthor returns the first mailbox in from, the value of a From field.
// An unqualified address gets domain appended. A missing or invalid one is
// replaced with sender, which is empty for the null sender.
//
// needsRepair is set if from clearly has no qualified address. A field that we
// merely can't parse may still be acceptable to the recipient.
func completeAuthor(from, sender, domain string) (author mailbox, needsRepair bool) {
	mayBeTruncated := len(from) >= maxFieldLength
	if !utf8.ValidString(from) && !mayBeTruncated { // the most likely charset for an unencoded name
		from = convertCharset([]byte(from), "latin1")
	}

	author = parseMailbox(mail.CleanText(from, maxFieldLength))
	switch {
	case author.address == "":
		needsRepair = !strings.Contains(from, "@") && !mayBeTruncated
	case !strings.Contains(author.address, "@"):
		author.address += "@" + domain
		needsRepair = true
	}

	if _, err := mail.ParseAddress(author.address); err != nil {
		author.address = sender
	}
	return author, needsRepair
}

// These match the mailboxes that net/mail rejects because of a missing domain or
// an unquoted name, which may itself contain angle brackets.
var (
	nameAndAddress    = regexp.MustCompile(`^(.*?)<\s*([^<>\s]*@[^<>\s]*)\s*>`)          // Shop <Sales> <shop@example.org>
	nameAndUser       = regexp.MustCompile(`^(.*)<\s*([^<>\s]*)\s*>(?:[^@]*| ?\(.*\))$`) // Cron <root>
	addressAndComment = regexp.MustCompile(`^([\w.+@-]+) ?(?:\((.*)\))?$`)               // root (Cron Daemon)
)

// parseMailbox returns the first mailbox in a header field's value. If it finds
// no address, it takes the whole value to be a name.
func parseMailbox(value string) mailbox {
	if list, _ := addressParser.ParseList(value); len(list) > 0 {
		return mailbox{name: list[0].Name, address: list[0].Address}
	}

	m := mailbox{name: value}
	if match := nameAndAddress.FindStringSubmatch(value); match != nil {
		m = mailbox{name: match[1], address: match[2]}
	} else if match := nameAndUser.FindStringSubmatch(value); match != nil {
		m = mailbox{name: match[1], address: match[2]}
	} else if match := addressAndComment.FindStringSubmatch(value); match != nil {
		m = mailbox{name: match[2], address: match[1]}
	}
	m.name = decodeSubject(strings.Trim(m.name, `" `))
	return m
}
