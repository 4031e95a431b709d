package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"mailraft/internal/mail"

	"golang.org/x/sys/unix"
)

// textTable prints rows for people, with aligned columns. Call Flush after the last row.
type textTable struct {
	out     io.Writer
	columns *tabwriter.Writer // writes to aligned
	aligned *bytes.Buffer
}

// newTable starts a table. header has the names of the columns, separated by tabs, or is empty.
func newTable(w io.Writer, header string) textTable {
	const tabWidth, padding = 8, 2
	t := textTable{out: screen{w}, aligned: new(bytes.Buffer)}
	t.columns = tabwriter.NewWriter(t.aligned, 0, tabWidth, padding, ' ', 0)
	if header != "" {
		fmt.Fprintln(t.columns, strings.Join(columnNames(header), "\t"))
	}
	return t
}

// columnNames returns the names of columns as a table shows them: in upper case, except for times such
// as 5m.
func columnNames(header string) []string {
	names := strings.Split(header, "\t")
	for i, name := range names {
		if _, err := mail.ParseDuration(name); err != nil {
			names[i] = strings.ToUpper(name)
		}
	}
	return names
}

// cells are the values of a row. See formatCell.
type cells []any

// formatCell returns a time in the time zone of the user, and any other value in its default format.
func formatCell(value any) string {
	if t, isTime := value.(mail.Time); isTime {
		return formatTime(t)
	}
	return fmt.Sprint(value)
}

func (t textTable) addRow(row ...any) {
	var texts []string
	for _, value := range row {
		texts = append(texts, formatCell(value))
	}
	fmt.Fprintln(t.columns, strings.Join(texts, "\t"))
}

// Flush prints the rows. It removes the spaces that empty cells leave at the end of a line.
func (t textTable) Flush() error {
	t.columns.Flush() // writes only to memory
	defer t.aligned.Reset()
	for line := range strings.Lines(t.aligned.String()) {
		if _, err := fmt.Fprintln(t.out, strings.TrimRight(line, " \n")); err != nil {
			return err
		}
	}
	return nil
}

// addField adds a row with a name and a value, unless the value is empty.
func (t textTable) addField(name string, value any) {
	if formatCell(value) != "" {
		t.addRow(name, value)
	}
}

// addFieldf adds a row with a name and a formatted text.
func (t textTable) addFieldf(name, format string, args ...any) {
	t.addRow(name, fmt.Sprintf(format, args...))
}

// terminalWidth returns the number of columns of a terminal, or 0 if w is none.
func terminalWidth(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0
	}
	return int(size.Col)
}

// lastColumnMin is the number of characters of the last column that are always shown, even if a narrow terminal
// must wrap the lines for them.
const lastColumnMin = 40

// fitTable shortens the last column of a table so that its lines fit into a width.
func fitTable(text, header string, width int) string {
	names := columnNames(header)
	first, _, _ := strings.Cut(text, "\n")
	width = max(width, strings.LastIndex(first, names[len(names)-1])+lastColumnMin)
	var b strings.Builder
	for line := range strings.Lines(text) {
		if r := []rune(strings.TrimSuffix(line, "\n")); len(r) > width {
			line = string(r[:width-1]) + "…\n"
		}
		b.WriteString(line)
	}
	return b.String()
}
