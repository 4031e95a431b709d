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

// textTable prints rows in aligned columns. Nothing is printed until Flush is called.
type textTable struct {
	out     io.Writer
	columns *tabwriter.Writer // pads the cells and writes the result to the aligned buffer
	aligned *bytes.Buffer
}

// newTable returns a table that writes to w through a [screen]. header contains
// tab-separated column names, or is empty for a table without a header.
func newTable(w io.Writer, header string) textTable {
	const tabWidth, padding = 8, 2
	t := textTable{out: screen{w}, aligned: new(bytes.Buffer)}
	t.columns = tabwriter.NewWriter(t.aligned, 0, tabWidth, padding, ' ', 0)
	if header != "" {
		fmt.Fprintln(t.columns, strings.Join(columnNames(header), "\t"))
	}
	return t
}

// columnNames splits header and converts the names to uppercase, except for
// durations such as 5m.
func columnNames(header string) []string {
	names := strings.Split(header, "\t")
	for i, name := range names {
		if _, err := mail.ParseDuration(name); err != nil {
			names[i] = strings.ToUpper(name)
		}
	}
	return names
}

// cells holds the values in a row. Each is printed with [formatCell].
type cells []any

// formatCell formats a [mail.Time] in the local time zone, and anything else
// with [fmt.Sprint].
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

// Flush prints the buffered rows, trimming any trailing spaces left by empty cells.
func (t textTable) Flush() error {
	t.columns.Flush() // writes to memory, so it can't fail
	defer t.aligned.Reset()
	for line := range strings.Lines(t.aligned.String()) {
		if _, err := fmt.Fprintln(t.out, strings.TrimRight(line, " \n")); err != nil {
			return err
		}
	}
	return nil
}

// addField adds a name and value row, unless the value formats as an empty string.
func (t textTable) addField(name string, value any) {
	if formatCell(value) != "" {
		t.addRow(name, value)
	}
}

func (t textTable) addFieldf(name, format string, args ...any) {
	t.addRow(name, fmt.Sprintf(format, args...))
}

// terminalWidth returns the width of w in columns, or 0 if it isn't a terminal.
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

// minLastColumn is how many characters of the last column we always show, even
// if lines then wrap on a narrow terminal.
const minLastColumn = 40

// fitTable truncates the lines of text, a rendered table, to width characters.
// header is the one that was passed to [newTable]. Only the last column is ever
// cut, and it keeps at least minLastColumn characters even if that exceeds
// width.
func fitTable(text, header string, width int) string {
	names := columnNames(header)
	headerLine, _, _ := strings.Cut(text, "\n")
	// The last column starts where its name appears in the header line.
	width = max(width, strings.LastIndex(headerLine, names[len(names)-1])+minLastColumn)
	var b strings.Builder
	for line := range strings.Lines(text) {
		if r := []rune(strings.TrimSuffix(line, "\n")); len(r) > width {
			line = string(r[:width-1]) + "…\n"
		}
		b.WriteString(line)
	}
	return b.String()
}
