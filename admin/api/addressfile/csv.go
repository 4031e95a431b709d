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

// csvColumns has the names that spreadsheets and other mail systems use for the columns of a list of addresses.
// record.go has the rules for other columns.
var csvColumns = map[string][]string{
	"address":  {"address", "email", "e-mail", "mail", "email address", "primary smtp address", "primarysmtpaddress"},
	"aliases":  {"aliases", "alias"},
	"proxies":  {"emailaddresses", "proxyaddresses"}, // all addresses, as Exchange writes them
	"class":    {"recipienttype", "recipienttypedetails"},
	"database": {"database"},
	"members":  {"members", "member"},
}

// readCSV reads a table whose first row has the names of the columns. A row with members is a
// group. If the first row names no column for the address, it is data, and the first column has the addresses.
func (r *reader) readCSV(content []byte) {
	// PowerShell writes a line with a type above the names. Its line end stays, so that the numbers of lines are right.
	if end := bytes.IndexByte(content, '\n'); end >= 0 && bytes.HasPrefix(content, []byte("#TYPE ")) {
		content = content[end:]
	}

	c := csv.NewReader(bytes.NewReader(content))
	c.Comma = findSeparator(content)
	c.FieldsPerRecord = -1 // rows may differ in length
	c.TrimLeadingSpace = true

	var columns map[string]int // nil until the first row is read
	var names []string         // of all columns; nil if the first row is data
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

		// The first row either names the columns, or is data already.
		if columns == nil {
			columns = findColumns(row)
			if _, ok := columns["address"]; ok {
				names = row
				continue
			}
			if !strings.Contains(row[0], "@") {
				r.fail("header row has no %q column", "address")
				return
			}
			columns["address"] = 0
		}

		r.addRow(columns, names, row)
	}
}

// addRow adds the mailbox or group of a row. Without a column for aliases, a mailbox keeps those that it has.
func (r *reader) addRow(columns map[string]int, names, row []string) {
	if strings.TrimSpace(strings.Join(row, "")) == "" {
		return
	}

	cells := map[string]string{} // of the known columns
	rest := slices.Clone(row)    // only the unknown columns stay in it
	for column, i := range columns {
		if i < len(row) {
			cells[column] = strings.TrimSpace(row[i])
			rest[i] = ""
		}
	}

	address, ok := r.parseAddress(cells["address"])
	if !ok {
		return
	}

	// Addresses of other systems may contain spaces, so the words without "@" are no aliases.
	proxies := slices.DeleteFunc(splitCell(cells["proxies"]), func(word string) bool { return !strings.Contains(word, "@") })
	if len(proxies) == 0 && cells["proxies"] != "" {
		r.fail("%s has %q instead of its addresses; export them as a space-separated list", address, cells["proxies"])
	}
	x := record{
		addresses: r.parseAddresses(slices.Concat([]string{address}, splitCell(cells["aliases"]), proxies)),
		targets:   r.parseAddresses(splitCell(cells["members"])),
		class:     cells["class"],
		others:    map[string][]string{},
	}

	for i, text := range rest {
		name := fmt.Sprint("column ", i+1)
		if i < len(names) {
			name = strings.ToLower(names[i])
		}
		x.others[name] = append(x.others[name], splitCell(text)...)
	}

	_, hasAliases := columns["aliases"]
	_, hasProxies := columns["proxies"]
	switch {
	case !r.isUnderstood(x):
	case len(x.targets) > 0:
		r.addForwarding(x)
	case hasAliases || hasProxies:
		r.addMailbox(address, cells["database"], x.addresses[1:])
	default:
		r.addMailbox(address, cells["database"], nil)
	}
}

// splitCell returns the words of a list in a cell.
func splitCell(text string) []string {
	return strings.FieldsFunc(text, func(c rune) bool { return strings.ContainsRune(" \t\r\n,;|", c) })
}

// findColumns returns the position of each known column in the first row. The first match counts.
func findColumns(row []string) map[string]int {
	columns := map[string]int{}
	isExchange := containsFold(row, "PrimarySmtpAddress")
	for i, name := range row {
		name = strings.ToLower(strings.TrimSpace(name))
		if isExchange && name == "alias" {
			continue // a nickname, which is no address
		}
		for column, names := range csvColumns {
			if _, isKnown := columns[column]; !isKnown && slices.Contains(names, name) {
				columns[column] = i
			}
		}
	}
	return columns
}

// findSeparator returns the separator that is most frequent in the first line. Spreadsheets of some
// countries write semicolons.
func findSeparator(content []byte) rune {
	first, _, _ := bytes.Cut(bytes.TrimLeft(content, "\r\n"), []byte("\n"))
	best := ','
	for _, c := range ";\t" {
		if bytes.Count(first, []byte(string(c))) > bytes.Count(first, []byte(string(best))) {
			best = c
		}
	}
	return best
}
