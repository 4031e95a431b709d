// Package addressfile converts address lists from other mail systems into
// documents for mailraft's directory import, so administrators can keep
// managing their users where they do today. It reads Postfix lookup tables,
// alias files and CSV.
//
// Use [Detect] to guess a file's format and [Parse] to convert it. Parse
// doesn't stop at the first invalid entry, but collects the problems in the
// returned [File] along with their line numbers. It doesn't check that domains
// and databases exist, which is left to the import.
//
// An address that receives its own mail becomes a mailbox, and one that
// forwards to other addresses (its targets) becomes a group. An address that
// does both becomes one of each. If a mailbox's aliases are nil, the import
// keeps its existing ones, whereas an empty list removes them.
//
// The reader type has three methods for reporting an entry: fail if it's
// invalid, unsupported if it's valid but needs a feature that mailraft lacks,
// and warn if the document may not fully reflect it. Options.Skip lets the
// import go ahead without the unsupported entries, but not the invalid ones.
package addressfile

import (
	"bytes"
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Supported file formats.
const (
	Recipients = "recipients" // Postfix relay_recipient_maps or virtual_mailbox_maps, or a plain address list
	Virtual    = "virtual"    // Postfix virtual_alias_maps
	Aliases    = "aliases"    // /etc/aliases
	CSV        = "csv"
)

// Formats returns the names of the supported formats.
func Formats() []string { return []string{Recipients, Virtual, Aliases, CSV} }

// Options controls how Parse reads a file.
type Options struct {
	Format string // must be one of the names returned by Formats
	Domain string // appended to names that don't have a domain
	// Skip causes unsupported entries, such as aliases that pipe to a program,
	// to be listed in File.Skipped instead of File.Problems.
	Skip bool
}

// File is the result of parsing a file.
type File struct {
	Document api.Document
	Problems []Problem
	Skipped  []Problem // unsupported entries omitted because of Options.Skip
	Warnings []Problem // entries that Document may not fully reflect
	// SkippedAddresses holds the addresses of entries that were omitted
	// entirely. The import must not mistake them for deleted ones.
	SkippedAddresses []string

	objects map[objectName]object
}

// objectName identifies a mailbox or group. An address that both keeps and
// forwards its mail is one of each.
type objectName struct {
	kind    ops.Object
	address string // lowercase
}

// object records the first definition of a mailbox or group in the file.
type object struct {
	line   int
	values []string // a mailbox's database and aliases, or a group's members
}

// wholeFile is the line number for problems that aren't tied to a particular line.
const wholeFile = 0

// Problem is an error or warning about a file. Line starts at 1, and is 0 if
// the problem applies to the whole file.
type Problem struct {
	Line int
	Text string
}

// maxProblemText limits the length of Problem.Text in bytes, since it can quote
// the file.
const maxProblemText = 500

func (r *reader) newProblem(format string, a ...any) Problem {
	return Problem{Line: r.line, Text: mail.CleanText(fmt.Sprintf(format, a...), maxProblemText)}
}

// String returns the text, prefixed with the line number if there is one.
func (p Problem) String() string {
	if p.Line == wholeFile {
		return p.Text
	}
	return fmt.Sprintf("line %d: %s", p.Line, p.Text)
}

// Parse parses content in the format given by o. The result's Document is only
// complete if Problems is empty. A file with no addresses is reported as a
// problem. So is one that is too large to import, whose Document is empty.
func Parse(content []byte, o Options) *File {
	tooLarge := &File{Problems: []Problem{{Line: wholeFile, Text: api.ErrTooManyEntries.Error()}}}
	f := &File{objects: map[objectName]object{}}
	r := reader{File: f, Options: o}
	content = DecodeText(content)
	if hasTooManyLines(content, o.Format) {
		return tooLarge
	}

	switch o.Format {
	case Recipients:
		r.readRecipients(content)
	case Virtual:
		r.readVirtual(content)
	case Aliases:
		r.readAliases(content)
	case CSV:
		r.readCSV(content)
	}

	if r.isFull() {
		return tooLarge
	}
	if len(f.Document.Mailboxes)+len(f.Document.Groups)+len(f.Problems) == 0 {
		r.line = wholeFile
		r.fail("the file contains no addresses")
	}

	slices.SortStableFunc(f.Problems, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	return f
}

// hasTooManyLines recognizes most oversized files, much faster than parsing. It
// counts the lines that start an entry with an "@", including repeated ones.
func hasTooManyLines(content []byte, format string) bool {
	entries, quotes := 0, 0
	for line := range bytes.Lines(content) {
		if quotes%2 == 0 && !bytes.ContainsAny(line[:1], "# \t") && bytes.ContainsRune(line, '@') {
			entries++
		}
		quotes += bytes.Count(line, []byte(`"`)) // a CSV cell can have several lines
	}
	// An SQL export of a virtual table has a line for each member.
	return entries > api.MaxEntries || format != Virtual && entries > api.MaxObjects+maxTitleLines
}

// lineEnd matches the line ends of Windows and classic Mac OS, and the CR CR LF
// of a file that was converted twice. The literal prefix makes the search fast.
var lineEnd = regexp.MustCompile(`\r(\r*\n)?`)

// DecodeText converts content to UTF-8 with LF line ends. It removes all byte
// order marks, since files that have been concatenated have several.
func DecodeText(content []byte) []byte {
	content = bytes.ReplaceAll(api.ToUTF8(content), []byte("\ufeff"), nil)
	return lineEnd.ReplaceAll(content, []byte("\n"))
}

// Line returns the line on which a mailbox or group is first defined, or 0 if
// it isn't in the file. Use it to locate an object that the import rejected.
func (f *File) Line(kind ops.Object, address string) int {
	return f.objects[objectName{kind: kind, address: strings.ToLower(address)}].line
}

var (
	// ldifLine matches the line that starts an LDIF record, such as "dn:
	// cn=Anna,dc=example", or "dn:: " followed by base64.
	ldifLine = regexp.MustCompile(`(?im)^dn(:: |: *[a-z]+=)`)
	// aliasLine matches the start of an /etc/aliases entry, such as
	// `postmaster:` or `"front desk":`.
	aliasLine = regexp.MustCompile(`^("[^"]+"|[^\s:@]+) *:`)
	// sqlAliasRow matches an SQL export whose first row has two addresses
	// separated by "|" or a tab, such as "sales@example.org|anna@example.org".
	sqlAliasRow = regexp.MustCompile(`^[^\s@]*@[^\s|]+[|\t][^\s@/]*@`)
)

// maxLDIFPreamble is how many bytes IsLDIF searches for the first record.
const maxLDIFPreamble = 64 << 10

// IsLDIF reports whether a file's name or content indicates an LDAP export (RFC
// 2849). Callers should check this first, or the file could be mistaken for an
// alias file. LDIF isn't supported because every directory uses different
// attributes for forwarding and sender restrictions.
func IsLDIF(name string, content []byte) bool {
	ext := strings.ToLower(filepath.Ext(name))
	return ext == ".ldif" || ext == ".ldf" || ldifLine.Match(DecodeText(content[:min(len(content), maxLDIFPreamble)]))
}

// Detect guesses a file's format from its name and content. It returns "" if
// the format is unclear.
func Detect(name string, content []byte) string {
	content = DecodeText(content)
	base := strings.ToLower(filepath.Base(name))
	switch ext := filepath.Ext(base); {
	case ext == ".csv" || ext == ".tsv":
		return CSV
	case strings.Contains(base, "recipient"), strings.Contains(base, "virtual_mailbox"), strings.Contains(base, "vmailbox"):
		return Recipients
	case strings.Contains(base, "virtual"), sqlAliasRow.Match(content):
		return Virtual
	case strings.Contains(base, "aliases"):
		return Aliases
	}

	// The name didn't help, so look at the entries. Parse reports any malformed lines.
	lines, _ := logicalLines(content)
	if len(lines) == 0 {
		return ""
	}
	if aliasLine.MatchString(lines[0].text) {
		return Aliases
	}

	for _, l := range lines {
		if strings.ContainsAny(l.text, " \t") {
			return "" // could be either an alias table or a recipient table
		}
	}
	return Recipients
}

// reader holds the state of a call to Parse.
type reader struct {
	*File
	Options
	line int // line number of the current entry, recorded with its objects and problems

	addresses int // mailboxes, aliases, groups and group members in the document
}

// isFull reports whether the file is too large to import, so parsing can stop.
func (r *reader) isFull() bool {
	return len(r.objects) > api.MaxObjects || r.addresses+len(r.SkippedAddresses) > api.MaxEntries
}

func (r *reader) fail(format string, a ...any) {
	r.Problems = append(r.Problems, r.newProblem(format, a...))
}

func (r *reader) warn(format string, a ...any) {
	r.Warnings = append(r.Warnings, r.newProblem(format, a...))
}

// unsupported reports an entry that's valid but uses a feature mailraft doesn't have.
func (r *reader) unsupported(format string, a ...any) {
	if r.Skip {
		r.Skipped = append(r.Skipped, r.newProblem(format, a...))
	} else {
		r.fail(format+"; use --skip-unsupported to skip these entries", a...)
	}
}

// parseAddress parses text as an address, adding Options.Domain if it doesn't
// have a domain. On failure, it records a problem and returns false.
func (r *reader) parseAddress(text string) (string, bool) {
	if !utf8.ValidString(text) || strings.Contains(text, "\x00") { // the latter suggests UTF-16 without a byte order mark
		r.fail("%q is not UTF-8 text; save the file as UTF-8", text)
		return "", false
	}

	text = strings.TrimSuffix(strings.TrimPrefix(text, "<"), ">")
	if !strings.Contains(text, "@") {
		if r.Domain == "" {
			r.fail("%s has no domain; use --domain NAME", text)
			return "", false
		}
		text = mail.Address{Local: text, Domain: r.Domain}.String()
	}
	a, err := mail.ParseAddress(text)
	if err != nil || a.Domain == "" {
		r.fail("%q is not a valid address", text)
		return "", false
	}
	return a.String(), true
}

// addMailbox adds a mailbox to the document. If database is empty, the import
// leaves an existing mailbox where it is, and puts a new one in the import's
// default database, or else its domain's. If aliases is nil, it keeps the
// existing aliases.
func (r *reader) addMailbox(address, database string, aliases []string) {
	if r.define(ops.Mailbox, address, append([]string{database}, aliases...)) {
		mailbox := api.DocumentMailbox{Address: address, Database: database, Aliases: aliases}
		r.Document.Mailboxes = append(r.Document.Mailboxes, mailbox)
		r.addresses += 1 + len(aliases)
	}
}

// addTargets adds an alias entry, in which mail for address is delivered to
// targets:
//
//   - "anna: anna" becomes a mailbox.
//   - "sales: anna, bob" becomes a group.
//   - "anna: anna, bob" becomes both, so that Anna keeps a copy of the mail she
//     forwards.
func (r *reader) addTargets(address string, targets []string) {
	includesSelf := containsFold(targets, address)
	hasOthers := slices.ContainsFunc(targets, func(t string) bool { return !strings.EqualFold(t, address) })
	isCatchAll := strings.HasPrefix(address, directory.Wildcard+"@")

	switch {
	case len(targets) == 0: // none of them is supported
		r.SkippedAddresses = append(r.SkippedAddresses, address)
	case includesSelf && !isCatchAll:
		r.addMailbox(address, "" /* database */, nil /* aliases */)
	case includesSelf && !hasOthers:
		// A catch-all (*@DOMAIN) can be a group but not a mailbox, so there's
		// nothing to add.
		r.warn("skipping %s: it only points to itself", address)
	}

	if hasOthers && r.define(ops.Group, address, targets) {
		r.Document.Groups = append(r.Document.Groups, api.DocumentGroup{Address: address, Members: targets})
		r.addresses += 1 + len(targets)
	}
}

// define records an object's definition and reports whether it's the first.
// Exact duplicates are allowed, but redefining an object with different values
// is a problem.
func (r *reader) define(kind ops.Object, address string, values []string) bool {
	name := objectName{kind: kind, address: strings.ToLower(address)}
	first, isKnown := r.objects[name]
	switch {
	case !isKnown:
		r.objects[name] = object{line: r.line, values: values}
	case !slices.Equal(first.values, values):
		r.fail("%s is already defined on line %d with a different value", address, first.line)
	}
	return !isKnown
}
