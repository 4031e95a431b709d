package addressfile

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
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
// rest become mailboxes. The header row is optional. Without one, the first
// column must contain the addresses.
func (r *reader) readCSV(content []byte) {
	// Skip the #TYPE line that PowerShell writes above the header, but keep its
	// newline so that line numbers stay correct.
	if end := bytes.IndexByte(content, '\n'); end >= 0 && bytes.HasPrefix(content, []byte("#TYPE ")) {
		content = content[end:]
	}

	c := csv.NewReader(bytes.NewReader(content))
	c.Comma = detectSeparator(content)
	c.FieldsPerRecord = -1               // allow rows of different lengths
	c.TrimLeadingSpace = c.Comma != '\t' // trimming tabs would swallow empty cells

	var columns map[string]int // nil until the first row has been read
	var header []string        // nil if the file has no header row
	for {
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
				r.fail("header row has no %q column", "address")
				return
			}
			columns["address"] = 0
		}

		r.addRow(columns, header, row)
	}
}

// addRow adds the mailbox or group described by row. columns gives the index of
// each known column, keyed as in csvColumns, and header is the header row, if
// any.
func (r *reader) addRow(columns map[string]int, header, row []string) {
	if strings.TrimSpace(strings.Join(row, "")) == "" {
		return
	}

	cells := map[string]string{}
	unknownCells := slices.Clone(row)
	for column, i := range columns {
		if i < len(row) {
			cells[column] = strings.TrimSpace(row[i])
			unknownCells[i] = ""
		}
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

// detectSeparator returns whichever of comma, semicolon and tab is most
// frequent in the first line. Spreadsheets use semicolons in some locales.
func detectSeparator(content []byte) rune {
	first, _, _ := bytes.Cut(bytes.TrimLeft(content, "\r\n"), []byte("\n"))
	best := ','
	for _, c := range ";\t" {
		if bytes.Count(first, []byte(string(c))) > bytes.Count(first, []byte(string(best))) {
			best = c
		}
	}
	return best
}
