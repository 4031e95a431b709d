package reply

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"mailraft/internal/mail"
)

// An Entry defines an SMTP reply. Entries are registered in a single table,
// which is used to generate docs/reference/smtp-replies.md and to map a reply
// on the wire back to its definition.
//
// Each entry's doc comment must have the form "Name is sent when ..." or "Name
// is sent for ...", because it's published on the generated page.
type Entry struct {
	Code     int    // RFC 5321 §4.2
	Enhanced string // RFC 3463; empty if the reply has none, such as 220 and 354
	Text     string // format for fmt.Sprintf
	At       Stage  // when the reply is sent

	// Limit names the setting this reply enforces, if any. Metrics use it as a
	// label when counting replies.
	Limit string
}

// Stage is the point in an SMTP session at which a reply is sent.
type Stage string

// Stages, in session order.
const (
	Connect  Stage = "Connection"
	Any      Stage = "Any command"
	Hello    Stage = "EHLO and HELO"
	StartTLS Stage = "STARTTLS"
	Auth     Stage = "AUTH"
	MailFrom Stage = "MAIL"
	RcptTo   Stage = "RCPT"
	Data     Stage = "DATA"
	Chunk    Stage = "BDAT"
	Message  Stage = "End of message"
	Other    Stage = "Other commands"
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

// enforcingSetting records the setting that the reply enforces.
func (e *Entry) enforcingSetting(limit string) *Entry {
	e.Limit = limit
	return e
}

// replacingGoSMTP registers e as the replacement for one of the replies that
// are built into go-smtp. The server sends e in place of any go-smtp reply that
// has e's code and starts with text. If go-smtp uses a different code, put that
// code first, as in "502 Missing RCPT".
func (e *Entry) replacingGoSMTP(text string) *Entry {
	code := e.Code
	first, rest, _ := strings.Cut(text, " ")
	if n, err := strconv.Atoi(first); err == nil {
		code, text = n, rest
	}
	libraryTexts[code] = append(libraryTexts[code], libraryText{text: text, entry: e})
	return e
}

// Reply formats the reply with args.
func (e *Entry) Reply(args ...any) *mail.Reply {
	return mail.Replyf(e.Code, e.Enhanced, e.Text, args...)
}

// Find returns the entry that produced a reply line, given without its CRLF.
// Since %s matches anything, several entries may fit. The one with the longest
// text wins, as it's the most specific.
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

// verbs converts fmt verbs to regular expressions.
var verbs = strings.NewReplacer("%d", `-?\d+`, "%s", `.*`)

// patterns returns every entry's pattern, keyed by reply code.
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

// ReplacementFor returns the replacement for a go-smtp reply, or nil if there
// is none. text must not include the enhanced status code.
func ReplacementFor(code int, text string) *Entry {
	for _, l := range libraryTexts[code] {
		if strings.HasPrefix(text, l.text) {
			return l.entry
		}
	}
	return nil
}

// libraryText pairs the start of a go-smtp reply's text with the entry that
// replaces it.
type libraryText struct {
	text  string
	entry *Entry
}

// libraryTexts holds the go-smtp replies we replace, keyed by reply code.
var libraryTexts = map[int][]libraryText{}
