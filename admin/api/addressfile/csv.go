package addressfile

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// csvColumns maps each column we understand to the lowercase header names that
// spreadsheets and other mail systems use for it. Other columns aren't
// imported, but checkRecord rejects the row if ignoring one could misroute mail
// or drop a group's sender restrictions.
var csvColumns = map[string][]string{
	"address": {"address", "email", "e-mail", "mail", "email address", "primary smtp address", "primarysmtpaddress"},
	"aliases": {"aliases", "alias"},
	"proxies": {"emailaddresses", "proxyaddresses"}, // Exchange's list of all of a recipient's addresses
	// The class is the recipient's type, such as MailContact. It keeps us from
	// importing a contact or list as a mailbox.
	"class":    {"recipienttype", "recipienttypedetails"},
	"database": {"database"},
	"members":  {"members", "member"},
}

// readCSV reads a CSV or TSV file. Rows with members become groups, and the
// rest become mailboxes. Rows above the header are ignored. Without a header,
// the first column must contain the addresses.
func (r *reader) readCSV(content []byte) {
	// Keep the newlines of the rows above the table, so that line numbers stay correct.
	start, separator := findTable(content, r.Domain != "")
	newlines := bytes.Repeat([]byte("\n"), bytes.Count(content[:start], []byte("\n")))
	c := newCSVReader(slices.Concat(newlines, content[start:]), separator)

	var columns map[string]int // nil until the first row has been read
	var header []string        // nil if the file has no header row
	isFirstRow := true
	for !r.isFull() {
		row, err := c.Read()
		var syntax *csv.ParseError
		switch {
		case err == io.EOF:
			return
		case errors.As(err, &syntax):
			r.line = syntax.StartLine
			r.fail("%v", syntax.Err)
			return
		case err != nil:
			r.line = wholeFile
			r.fail("%v", err)
			return
		}

		r.line, _ = c.FieldPos(0)

		if columns == nil {
			columns = parseHeader(row)
			if _, ok := columns["address"]; ok {
				header = row
				continue
			}
			if !strings.Contains(row[0], "@") {
				r.fail(`header row has no "address" column; add a row that names the columns, or start each row with its address`)
				return
			}
			columns["address"] = 0
		}

		if strings.TrimSpace(strings.Join(row, "")) == "" {
			continue
		}
		if mayBeRealHeader(columns, header, row, isFirstRow) {
			r.fail("this row looks like a header; delete it or the title above it or, if it's a recipient, write its address in full")
			return
		}
		r.addRow(columns, header, row)
		isFirstRow = false
	}
}

// mayBeRealHeader reports whether row, which is in the table's body, suggests
// that a title was taken for the header or for the first recipient.
func mayBeRealHeader(columns map[string]int, header, row []string, isFirstRow bool) bool {
	if strings.Contains(strings.Join(row, ""), "@") {
		return false
	}
	if len(row) == 1 { // a title doesn't tell us the separator
		row = strings.FieldsFunc(row[0], func(c rune) bool { return strings.ContainsRune(separators, c) })
	}
	i, isHeader := parseHeader(row)["address"]
	if !isHeader {
		return false
	}

	// "mail" is a common username, and any word can appear in the other columns.
	namesSameColumn := i == columns["address"] && row[i] != "mail"
	return namesSameColumn || len(row) > len(header) || isFirstRow && len(columns) == 1
}

// addRow adds the mailbox or group described by row. columns gives the index of
// each known column, keyed as in csvColumns, and header is the header row, if
// any.
func (r *reader) addRow(columns map[string]int, header, row []string) {
	cells := map[string]string{}
	unknownCells := slices.Clone(row)
	for column, i := range columns {
		if i < len(row) {
			cells[column] = strings.TrimSpace(row[i])
			unknownCells[i] = ""
		}
	}

	// With Options.Domain, a footer such as "Total: 12" or "-----" would become an address.
	if text := cells["address"]; !strings.Contains(text, "@") && len(strings.Fields(strings.Trim(text, "-=_`"))) != 1 {
		r.fail("the address column has %q instead of an address; correct or delete this row", text)
		return
	}
	address, ok := r.parseAddress(cells["address"])
	if !ok {
		return
	}

	// With Options.Domain, each word of a display name would become an address.
	for _, column := range []string{"aliases", "members"} {
		if hasDisplayName(cells[column]) {
			r.fail("%s seems to have a display name in its %s; list only the addresses, separated by commas", address, column)
			return
		}
	}

	// Exchange lists addresses of all types here, as in "SMTP:anna@example.org
	// X500:/o=First Organization/cn=anna". Drop the words without an "@", which
	// are fragments of the non-SMTP ones.
	proxies := slices.DeleteFunc(splitCell(cells["proxies"]), func(word string) bool { return !strings.Contains(word, "@") })
	if len(proxies) == 0 && cells["proxies"] != "" {
		r.fail("%s has %q instead of its addresses; export them as a space-separated list", address, cells["proxies"])
	}
	// Keep going after a failure, to report the row's other problems too. The
	// main address comes first in addresses, followed by its aliases.
	x := record{
		addresses: r.parseAddresses(slices.Concat([]string{address}, splitCell(cells["aliases"]), proxies)),
		targets:   r.parseAddresses(splitCell(cells["members"])),
		class:     cells["class"],
		others:    map[string][]string{},
	}

	// Collect the unknown columns by name, for checkRecord.
	for i, text := range unknownCells {
		if text == "" {
			continue
		}
		name := fmt.Sprint("column ", i+1)
		if i < len(header) {
			name = strings.ToLower(strings.TrimSpace(header[i]))
		}
		x.others[name] = append(x.others[name], splitCell(text)...)
	}

	_, hasAliases := columns["aliases"]
	_, hasProxies := columns["proxies"]
	switch {
	// Skip the row if it can't be imported safely, or if x.addresses is empty.
	case !r.checkRecord(x):
		r.SkippedAddresses = append(r.SkippedAddresses, x.addresses...)
	case len(x.targets) > 0:
		// The main address becomes a group, and the aliases forward to it. The
		// database column is ignored.
		r.addForwarding(x)
	case hasAliases || hasProxies:
		r.addMailbox(address, cells["database"], x.addresses[1:])
	default:
		// The file has no alias column. Passing nil keeps the mailbox's
		// existing aliases, whereas an empty list would remove them.
		r.addMailbox(address, cells["database"], nil)
	}
}

// splitCell splits a cell that contains a list separated by whitespace, commas,
// semicolons or "|".
func splitCell(text string) []string {
	return strings.FieldsFunc(text, func(c rune) bool { return strings.ContainsRune(" \t\r\n,;|", c) })
}

// hasDisplayName reports whether a list has an entry such as "Anna Berg" or
// "Anna <anna@example.org>". We can't tell the first from two usernames, so only
// full addresses may be separated by just a space.
func hasDisplayName(cell string) bool {
	isBareName := func(word string) bool { return trimProxy(word) != "" && !strings.Contains(word, "@") }
	for entry := range strings.FieldsFuncSeq(cell, func(c rune) bool { return strings.ContainsRune("\r\n,;|", c) }) {
		if words := strings.Fields(entry); len(words) > 1 && slices.ContainsFunc(words, isBareName) {
			return true
		}
	}
	return false
}

// parseHeader returns the index of each known column in row. If a column
// appears more than once, the first wins.
func parseHeader(row []string) map[string]int {
	columns := map[string]int{}
	isExchange := containsFold(row, "PrimarySmtpAddress")
	for i, name := range row {
		name = strings.ToLower(strings.TrimSpace(name))
		if isExchange && name == "alias" {
			continue // in Exchange, this is a nickname rather than an address
		}
		for column, names := range csvColumns {
			if _, isKnown := columns[column]; !isKnown && slices.Contains(names, name) {
				columns[column] = i
			}
		}
	}
	return columns
}

const separators = ",;\t|"

// maxTitleLines is how far into a file findTable looks.
const maxTitleLines = 100

// fillerLine matches an empty row, Excel's "sep=" line or PowerShell's "#TYPE" line.
var fillerLine = regexp.MustCompile(`^("?sep=.*|#TYPE .*|[\s,;|"]*)\n$`)

// findTable returns the offset of the table's first row, and its separator.
//
// The header is the row with an address column that comes before the addresses.
// A title such as "Email" looks like one too, so a better header replaces it, unless
// that could drop a recipient. Without a header, we can't tell a title from a
// mistyped entry, and only skip filler. readCSV reports the doubtful cases.
func findTable(content []byte, allowsUsernames bool) (start int, separator rune) {
	isAddress := func(cell string) bool {
		a, err := mail.ParseAddress(strings.Trim(cell, " <>"))
		return err == nil && a.Domain != ""
	}

	separator = ','
	offset := 0
	var header map[string]int
	for _, line := range bytes.SplitAfterN(content, []byte("\n"), maxTitleLines) {
		for _, s := range separators {
			row, _ := newCSVReader(content[offset:], s).Read() // readCSV reports the errors that matter
			columns := parseHeader(row)
			column, isHeader := columns["address"]
			if isHeader && row[column] == "mail" && allowsUsernames && offset > start && !bytes.Contains(content[offset:], []byte("@")) {
				isHeader = false // it's probably one of the usernames
			}
			isBetter := len(columns) > len(header) || len(columns) == len(header) && offset > start && !allowsUsernames

			switch i := slices.IndexFunc(row, isAddress); {
			case i >= 0 && header != nil:
				return start, separator
			case i == 0 && offset == start:
				return start, s
			case i < 0 && isHeader && isBetter:
				start, separator, header = offset, s, columns
			}
		}

		row, _ := newCSVReader(line, separator).Read()
		if i := header["address"]; header != nil && offset > start && i < len(row) && len(strings.Fields(row[i])) == 1 {
			return start, separator // this may be a username
		}
		if offset == start && fillerLine.Match(line) {
			start += len(line)
		}
		offset += len(line)
	}
	return start, separator
}

func newCSVReader(content []byte, separator rune) *csv.Reader {
	c := csv.NewReader(bytes.NewReader(content))
	c.Comma = separator
	c.FieldsPerRecord = -1                 // allow rows of different lengths
	c.TrimLeadingSpace = separator != '\t' // trimming tabs would swallow empty cells
	return c
}
