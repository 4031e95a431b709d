package addressfile

import (
	"bytes"
	"encoding/csv"
	"errors"
	"io"
	"slices"
	"strings"
)

// csvColumns has the names that spreadsheets and other mail systems use for the columns of a list of addresses.
// Other columns are ignored.
var csvColumns = map[string][]string{
	"address":  {"address", "email", "e-mail", "mail", "email address", "primary smtp address", "primarysmtpaddress"},
	"aliases":  {"aliases", "alias"},
	"database": {"database"},
	"members":  {"members", "member"},
}

// readCSV reads a table whose first row has the names of the columns. A row with members is a
// group. If the first row names no column for the address, it is data, and the first column has the addresses.
func (r *reader) readCSV(content []byte) {
	c := csv.NewReader(bytes.NewReader(content))
	c.Comma = findSeparator(content)
	c.FieldsPerRecord = -1 // rows may differ in length
	c.TrimLeadingSpace = true
	var columns map[string]int // nil until the first row is read
	for {
		row, err := c.Read()
		var syntax *csv.ParseError
		switch {
		case err == io.EOF:
			return
		case errors.As(err, &syntax):
			r.fail(syntax.StartLine, "%v", syntax.Err)
			return
		case err != nil:
			r.fail(wholeFile, "%v", err)
			return
		}
		line, _ := c.FieldPos(0)
		if columns == nil {
			columns = findColumns(row)
			if _, ok := columns["address"]; ok {
				continue
			}
			if !strings.Contains(row[0], "@") {
				r.fail(line, "the first row has no column %q", "address")
				return
			}
			columns["address"] = 0
		}
		r.addRow(line, columns, row)
	}
}

// addRow adds the mailbox or group of a row. Without a column for aliases, a mailbox keeps those that it has.
func (r *reader) addRow(line int, columns map[string]int, row []string) {
	cell := func(name string) string {
		if i, ok := columns[name]; ok && i < len(row) {
			return strings.TrimSpace(row[i])
		}
		return ""
	}
	if strings.TrimSpace(strings.Join(row, "")) == "" {
		return
	}
	address, ok := r.parseAddress(line, cell("address"))
	if !ok {
		return
	}
	if members := r.parseList(line, cell("members")); len(members) > 0 {
		r.addTargets(line, address, members)
		return
	}
	var aliases []string // nil keeps the present aliases, while an empty list removes them
	if _, ok := columns["aliases"]; ok {
		aliases = r.parseList(line, cell("aliases"))
	}
	r.addMailbox(line, address, cell("database"), aliases)
}

// parseList returns the addresses in a cell. The result is never nil.
func (r *reader) parseList(line int, text string) []string {
	list := []string{}
	for _, word := range strings.FieldsFunc(text, func(c rune) bool { return strings.ContainsRune(" \t\r\n,;|", c) }) {
		if a, ok := r.parseAddress(line, word); ok {
			list = append(list, a)
		}
	}
	return list
}

// findColumns returns the position of each known column in the first row. The first match counts.
func findColumns(row []string) map[string]int {
	columns := map[string]int{}
	for i, name := range row {
		name = strings.ToLower(strings.TrimSpace(name))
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
	first, _, _ := bytes.Cut(content, []byte("\n"))
	best := ','
	for _, c := range ";\t" {
		if bytes.Count(first, []byte(string(c))) > bytes.Count(first, []byte(string(best))) {
			best = c
		}
	}
	return best
}
