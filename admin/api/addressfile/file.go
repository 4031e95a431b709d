// Package addressfile reads the lists of addresses that other mail systems use: tables and alias
// files of Postfix, and CSV. It converts them to the document that an import expects, so that
// administrators can keep managing their users where they do today.
//
// It reads the whole file and reports all problems with their lines. It does not know which domains
// and databases exist; the import checks that.
package addressfile

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// The formats of files.
const (
	Recipients = "recipients" // Postfix relay_recipient_maps and virtual_mailbox_maps, or only addresses
	Virtual    = "virtual"    // Postfix virtual_alias_maps
	Aliases    = "aliases"    // /etc/aliases
	CSV        = "csv"
)

// Formats returns the names of all formats.
func Formats() []string { return []string{Recipients, Virtual, Aliases, CSV} }

// Options says how to read a file.
type Options struct {
	Format string // one of Formats
	Domain string // for names without a domain
	// Skip leaves out what mailraft cannot do, such as aliases that start a program. Otherwise that
	// is a problem.
	Skip bool
}

// File is the content of a file.
type File struct {
	Document api.Document
	Problems []Problem
	Skipped  []Problem // entries that were left out because of Options.Skip
	Warnings []Problem // entries that may mean more than the document says
	objects  map[objectName]object
}

// objectName names a mailbox or group. A mailbox that forwards mail and also keeps it is both.
type objectName struct {
	kind    ops.Object
	address string // in lower case
}

// object is a mailbox or group where the file first lists it.
type object struct {
	line   int
	values []string // database and aliases of a mailbox, or members of a group
}

// wholeFile is the line of a problem that concerns no single line.
const wholeFile = 0

// Problem is a problem in one line.
type Problem struct {
	Line int
	Text string
}

// problemTextMax limits the text of a problem, which quotes the file.
const problemTextMax = 500

func (r *reader) newProblem(format string, a ...any) Problem {
	return Problem{Line: r.line, Text: mail.CleanText(fmt.Sprintf(format, a...), problemTextMax)}
}

// String returns the line and the text.
func (p Problem) String() string {
	if p.Line == wholeFile {
		return p.Text
	}
	return fmt.Sprintf("line %d: %s", p.Line, p.Text)
}

// Parse reads a file. Document is complete only if there are no problems.
func Parse(content []byte, o Options) *File {
	f := &File{objects: map[objectName]object{}}
	r := reader{File: f, Options: o}
	content = decodeText(content)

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

	if len(f.Document.Mailboxes)+len(f.Document.Groups)+len(f.Problems) == 0 {
		r.line = wholeFile
		r.fail("the file contains no addresses")
	}

	slices.SortStableFunc(f.Problems, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	return f
}

// decodeText returns the content in UTF-8. Windows programs write a byte order mark, and often UTF-16.
func decodeText(content []byte) []byte {
	if !bytes.HasPrefix(content, []byte("\xff\xfe")) {
		return bytes.TrimPrefix(content, []byte("\ufeff"))
	}
	var units []uint16
	for i := 2; i+1 < len(content); i += 2 {
		units = append(units, binary.LittleEndian.Uint16(content[i:]))
	}
	return []byte(string(utf16.Decode(units)))
}

// Line returns the line of a mailbox or group, or 0, so that the caller can tell where an object is that the
// import has refused.
func (f *File) Line(kind ops.Object, address string) int {
	return f.objects[objectName{kind: kind, address: strings.ToLower(address)}].line
}

var (
	ldifLine  = regexp.MustCompile(`(?im)^dn(:: |: *[a-z]+=)`)
	aliasLine = regexp.MustCompile(`^("[^"]+"|[^\s:@]+) *:`)
	aliasRow  = regexp.MustCompile(`^[^\s@]*@[^\s|]+[|\t][^\s@/]*@`) // of an SQL export
)

// IsLDIF reports whether a file is an export of an LDAP directory. Such a file is never imported, because each
// directory has its own attributes for forwarding and for allowed senders. It must not pass for a file of aliases.
func IsLDIF(name string, content []byte) bool {
	ext := strings.ToLower(filepath.Ext(name))
	return ext == ".ldif" || ext == ".ldf" || ldifLine.Match(decodeText(content))
}

// Detect returns the format of a file, from its name or its content. It returns "" if neither is
// clear.
func Detect(name string, content []byte) string {
	base := strings.ToLower(filepath.Base(name))
	switch ext := filepath.Ext(base); {
	case ext == ".csv" || ext == ".tsv":
		return CSV
	case strings.Contains(base, "recipient"), strings.Contains(base, "virtual_mailbox"), strings.Contains(base, "vmailbox"):
		return Recipients
	case strings.Contains(base, "virtual"), aliasRow.Match(content):
		return Virtual
	case strings.Contains(base, "aliases"):
		return Aliases
	}

	// The name does not tell the format, so look at the lines.
	lines, _ := logicalLines(content)
	if len(lines) == 0 {
		return ""
	}
	if aliasLine.MatchString(lines[0].text) {
		return Aliases
	}

	for _, l := range lines {
		if strings.ContainsAny(l.text, " \t") {
			return "" // it may be a table of aliases or of recipients
		}
	}
	return Recipients
}

// reader collects the objects and problems of a file.
type reader struct {
	*File
	Options
	line int // of the entry that is being read; its objects and problems get this number
}

func (r *reader) fail(format string, a ...any) {
	r.Problems = append(r.Problems, r.newProblem(format, a...))
}

func (r *reader) warn(format string, a ...any) {
	r.Warnings = append(r.Warnings, r.newProblem(format, a...))
}

// refuse reports an entry that is valid, but asks for something that mailraft cannot do. Unlike a mistake in the
// file (fail), such an entry is only left out if Options.Skip is set.
func (r *reader) refuse(format string, a ...any) {
	if r.Skip {
		r.Skipped = append(r.Skipped, r.newProblem(format, a...))
	} else {
		r.fail(format+"; use --skip-unsupported to skip these entries", a...)
	}
}

// parseAddress returns an address with a domain, or false after it has reported a problem.
func (r *reader) parseAddress(text string) (string, bool) {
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

// addMailbox adds a mailbox. Without a list of aliases, the existing ones stay.
func (r *reader) addMailbox(address, database string, aliases []string) {
	if r.isNew(ops.Mailbox, address, append([]string{database}, aliases...)) {
		mailbox := api.DocumentMailbox{Address: address, Database: database, Aliases: aliases}
		r.Document.Mailboxes = append(r.Document.Mailboxes, mailbox)
	}
}

// addTargets adds an address whose mail goes to the targets. If the address is one of its own targets, it is a mailbox. If it
// has other targets, it is a group. An address that keeps its mail and also forwards it is both.
func (r *reader) addTargets(address string, targets []string) {
	leadsToItself := containsFold(targets, address)
	hasOthers := slices.ContainsFunc(targets, func(t string) bool { return !strings.EqualFold(t, address) })
	isCatchAll := strings.HasPrefix(address, directory.Wildcard+"@")

	switch {
	case leadsToItself && !isCatchAll:
		r.addMailbox(address, "", nil)
	case leadsToItself && !hasOthers:
		// *@DOMAIN stands for all addresses of a domain, so it cannot be a mailbox.
		r.warn("skipping %s: it only points to itself", address)
	}

	if hasOthers && r.isNew(ops.Group, address, targets) {
		r.Document.Groups = append(r.Document.Groups, api.DocumentGroup{Address: address, Members: targets})
	}
}

// isNew reports whether the file lists an object for the first time, and then remembers it. A file
// may repeat an object, but the same address with other values is a problem.
func (r *reader) isNew(kind ops.Object, address string, values []string) bool {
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
