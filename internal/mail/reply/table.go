package reply

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"mailraft/internal/mail"
)

// Entry defines a reply that the SMTP server can send. All replies are entries of one table, so that
// docs/reference/smtp-replies.md can list them all, and so that a reply that was sent can be traced back to its entry.
//
// The doc comment of an entry has the form "Name is sent when ..." or "Name is sent for ...". Its
// remainder is the condition in docs/reference/smtp-replies.md.
type Entry struct {
	Code     int    // RFC 5321 §4.2
	Enhanced string // RFC 3463; empty if the reply has none, such as 220 and 354
	Text     string // format for fmt.Sprintf
	At       Stage  // of the dialogue

	// Limit is the setting that this reply enforces, or empty. The metrics count replies by
	// this name.
	Limit string
}

// Stage is the step of the dialogue at which a reply is sent.
type Stage string

// The stages, in the order of a dialogue.
const (
	Connect  Stage = "connect"
	Any      Stage = "any command"
	Hello    Stage = "EHLO, HELO"
	StartTLS Stage = "STARTTLS"
	Auth     Stage = "AUTH"
	MailFrom Stage = "MAIL"
	RcptTo   Stage = "RCPT"
	Data     Stage = "DATA"
	Chunk    Stage = "BDAT"
	Message  Stage = "end of the message"
	Other    Stage = "other commands"
)

var table []*Entry

// All returns all entries, in no particular order.
func All() []*Entry { return slices.Clone(table) }

// define adds a reply to the table.
func define(at Stage, code int, enhanced, text string) *Entry {
	e := &Entry{At: at, Code: code, Enhanced: enhanced, Text: text}
	table = append(table, e)
	return e
}

// enforcing records the setting that the reply enforces.
func (e *Entry) enforcing(limit string) *Entry {
	e.Limit = limit
	return e
}

// replacing records a reply of the SMTP library (go-smtp) that this reply replaces, by the
// beginning of its text. If the library uses another code, that code comes first: "502 Missing".
func (e *Entry) replacing(text string) *Entry {
	code := e.Code
	first, rest, _ := strings.Cut(text, " ")
	if n, err := strconv.Atoi(first); err == nil {
		code, text = n, rest
	}
	libraryTexts[code] = append(libraryTexts[code], libraryText{text: text, entry: e})
	return e
}

// Reply returns the reply with its text formatted.
func (e *Entry) Reply(args ...any) *mail.Reply {
	return mail.Replyf(e.Code, e.Enhanced, e.Text, args...)
}

// Find returns the entry for a reply as sent, without CRLF. If several entries match, it returns
// the one with the longest text.
func Find(line string) (found *Entry, ok bool) {
	code, _, _ := strings.Cut(line, " ")
	for _, p := range patterns()[code] {
		if (found == nil || len(p.entry.Text) > len(found.Text)) && p.text.MatchString(line) {
			found = p.entry
		}
	}
	return found, found != nil
}

// pattern matches the replies that an entry produces.
type pattern struct {
	entry *Entry
	text  *regexp.Regexp
}

// verbs replaces the verbs of fmt that the entries use by patterns for their values.
var verbs = strings.NewReplacer("%d", `-?\d+`, "%s", `.*`)

// patterns returns the patterns of all entries by their codes.
var patterns = sync.OnceValue(func() map[string][]pattern {
	all := map[string][]pattern{}
	for _, e := range table {
		format := mail.Reply{Code: e.Code, Enhanced: e.Enhanced, Text: e.Text}
		text := verbs.Replace(regexp.QuoteMeta(format.String()))
		code := strconv.Itoa(e.Code)
		all[code] = append(all[code], pattern{entry: e, text: regexp.MustCompile(`\A` + text + `\z`)})
	}
	return all
})

// FindLibrary returns the entry that replaces a reply of the SMTP library, or nil if the reply is
// not one of the library. The text does not include the enhanced code.
func FindLibrary(code int, text string) *Entry {
	for _, l := range libraryTexts[code] {
		if strings.HasPrefix(text, l.text) {
			return l.entry
		}
	}
	return nil
}

type libraryText struct {
	text  string
	entry *Entry
}

// libraryTexts contains the texts of the library by their codes.
var libraryTexts = map[int][]libraryText{}
