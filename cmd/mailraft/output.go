package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Commands print the answers of a member in the form that --output selects: a table for people, or json, jsonl or id
// for programs. There are three kinds of answers: a list (printList), one document (printDocument), and the result of
// a change (sendChange). The functions at the end of this file format the cells of tables.

// The values of --output.
const (
	outputTable = "table"
	outputJSON  = "json"
	outputLines = "jsonl" // one line of JSON for each item
	outputID    = "id"    // one line with the name or the id of each item
)

// screen is the output for people. It replaces control characters, because addresses, subjects and replies come from
// untrusted hosts, and must not control the terminal or change the direction of the text.
type screen struct{ io.Writer }

// Write implements io.Writer.
func (w screen) Write(p []byte) (int, error) {
	_, err := io.WriteString(w.Writer, strings.Map(func(r rune) rune {
		if r != '\n' && mail.IsControl(r) {
			return '?'
		}
		return r
	}, string(p)))
	return len(p), err
}

func (w screen) printf(format string, args ...any) { fmt.Fprintf(w, format, args...) }
func (w screen) println(args ...any)               { fmt.Fprintln(w, args...) }

// listing defines how items of one kind are printed.
type listing[T any] struct {
	noun   string                            // singular
	header string                            // columns, separated by tabs
	row    func(now mail.Time, item T) cells // now is the time of the member's answer
	id     func(T) any                       // the line that "-o id" prints; nil if that is the first column
	fit    bool                              // shorten the last column to the width of the terminal

	// compare sorts the rows of the table. It is nil if the API has the right order already.
	compare func(a, b T) int
}

// printList fetches a list from the API and prints it. It copies JSON unchanged.
func printList[T any](s *session, route string, q url.Values, l listing[T]) error {
	switch s.output {
	case outputJSON:
		return s.download(s.out, route, q, "application/json")
	case outputLines:
		return s.download(s.out, route, q, api.TypeLines)
	case outputID:
		return api.Each(s.ctx, s.client, route, q, func(item T) error {
			_, err := fmt.Fprintln(s.out, l.idOf(item))
			return err
		})
	}
	doc, err := get[api.List[T]](s, route, q)
	if err == nil {
		l.printTable(s.screen, doc)
	}
	return err
}

func (l listing[T]) idOf(item T) any {
	if l.id != nil {
		return l.id(item)
	}
	return l.row(0, item)[0]
}

func (l listing[T]) printTable(w screen, doc api.List[T]) {
	if l.compare != nil {
		slices.SortStableFunc(doc.Items, l.compare)
	}

	if len(doc.Items) > 0 {
		var b bytes.Buffer
		t := newTable(&b, l.header)
		for _, item := range doc.Items {
			t.addRow(l.row(doc.Time, item)...)
		}
		t.Flush()
		text := b.String()
		if width := terminalWidth(w.Writer); l.fit && width > 0 {
			text = fitTable(text, l.header, width)
		}
		w.printf("%s", text)
	}

	more := ""
	if doc.More {
		more = "; use --limit N to show more"
	}
	w.println(countItems(len(doc.Items), l.noun) + more)
	if len(doc.Unreachable) > 0 {
		w.printf("%s did not respond; %s may be missing\n",
			strings.Join(doc.Unreachable, " and "), english.PluralWord(2, l.noun, ""))
	}
}

// printDocument prints one document in the format that the user has chosen. id is the output of "-o id", and printText
// writes the form for people.
func printDocument(s *session, doc, id any, printText func(screen)) error {
	var err error
	switch s.output {
	case outputJSON:
		err = writeJSON(s.out, doc)
	case outputLines:
		err = mail.NewJSONEncoder(s.out).Encode(doc)
	case outputID:
		_, err = fmt.Fprintln(s.out, id)
	default:
		printText(s.screen)
	}
	return err
}

func writeJSON(w io.Writer, doc any) error {
	e := mail.NewJSONEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(doc)
}

// changesShown limits how many changed objects a table lists.
const changesShown = 50

// sendChange sends a request for a change and prints the result. It returns an error
// if everything that the user has selected was skipped.
func (s *session) sendChange(route string, q url.Values, order anyOrder) error {
	c, err := s.change(route, q, order)
	if err != nil {
		return err
	}
	for _, item := range c.Items {
		if c.Count == 0 && item.Action == ops.Skip {
			return fmt.Errorf("no changes made: %s %s: %s", item.Kind, item.Name, item.Reason)
		}
	}
	return nil
}

// sendEmptyOrder returns a function that requests a change which has no options.
func sendEmptyOrder(route string) func(*session) error {
	return func(s *session) error { return s.sendChange(route, nil, &api.Order{}) }
}

// change sends a request for a change, and prints and returns the result.
func (s *session) change(route string, q url.Values, order anyOrder) (api.Change, error) {
	c, err := post[api.Change](s, route, q, order)
	if err != nil {
		return c, err
	}
	s.printWarnings(c.Warnings...)
	return c, s.printChange(c)
}

func (s *session) printWarnings(warnings ...string) {
	for _, w := range warnings {
		s.errs.println("warning: " + localizeSentence(w))
	}
}

func (s *session) printChange(c api.Change) error {
	switch s.output {
	case outputJSON:
		return writeJSON(s.out, c)
	case outputLines, outputID:
		for _, item := range c.Items {
			isUnchanged := item.Action == ops.Skip || item.Action == ops.None
			if s.output == outputID && isUnchanged {
				continue
			}
			if err := printDocument(s, item, item.Name, nil); err != nil {
				return err
			}
		}
		return nil
	}

	t := newTable(s.out, "")
	rows := 0
	for _, item := range c.Items {
		if item.Action == ops.None {
			continue
		}
		if rows++; rows <= changesShown {
			detail := truncateText(localizeSentence(changeText(item.From, item.To)+item.Reason), changeWidth)
			t.addRow(string(item.Action), string(item.Kind), item.Name, detail)
		}
	}
	t.Flush()
	if rows > changesShown {
		s.printf("… and %s more\n", formatCount(rows-changesShown))
	}

	switch {
	case c.DryRun:
		s.printf("dry run: %d would be changed\n", c.Count)
	case c.Index > 0: // the change has an entry in the Raft log
		s.printf("%d changed\n", c.Count)
	default:
		s.println("nothing to change")
	}
	return nil
}

// changeWidth limits the characters of the column that describes a change.
const changeWidth = 100

// changeText describes a change from one value to another. If the text is too long
// for a line, it leaves out the words that both values have.
func changeText(from, to string) string {
	if from == "" || to == "" {
		return to
	}
	text := from + " -> " + to
	if len(text) <= changeWidth {
		return text
	}
	was, is := strings.Fields(from), strings.Fields(to)
	without := func(words, others []string) string {
		isShared := func(word string) bool { return slices.Contains(others, word) }
		return orDash(strings.Join(slices.DeleteFunc(slices.Clone(words), isShared), " "))
	}
	return without(was, is) + " -> " + without(is, was)
}

// formatTime returns t in the time zone of the user, or "" if t is 0.
func formatTime(t mail.Time) string { return localizeSentence(t.String()) }

// localizeSentence shows the times in a sentence of a member in the time zone of the user, which the member does not know.
// It cannot tell who wrote a time, so do not use it for a subject or a reply, which must be shown as it was received.
func localizeSentence(text string) string { return mail.LocalizeTimes(text, time.Local) }

// formatAge returns how long before now t was, or "-" if t is 0.
func formatAge(now, t mail.Time) string {
	if t == 0 {
		return "-"
	}
	return shortDuration(now.Sub(t))
}

// formatDue returns the time from now until t, or "due" if t has passed.
func formatDue(now, t mail.Time) string {
	if t == 0 || t <= now {
		return "due"
	}
	return "in " + shortDuration(t.Sub(now))
}

// shortDuration rounds a duration to its two largest units.
func shortDuration(d time.Duration) string {
	switch {
	case d >= 24*time.Hour:
		d = d.Round(time.Hour)
	case d >= time.Hour:
		d = d.Round(time.Minute)
	default:
		d = d.Round(time.Second)
	}
	return mail.FormatDuration(max(d, 0))
}

func formatSize(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }

// formatCount returns a number with commas between the thousands.
func formatCount[N int | int64](n N) string { return humanize.Comma(int64(n)) }

// countItems returns a number with the right form of a noun, such as "1,200 messages".
func countItems[N int | int64](n N, noun string) string { return english.Plural(int(n), noun, "") }

// joinLines returns s as one line.
func joinLines(s string) string { return strings.Join(strings.Fields(s), " ") }

// truncateText returns s as one line of at most n characters.
func truncateText(s string, n int) string {
	return mail.Truncate(joinLines(s), n)
}

func orDash(s string) string { return cmp.Or(s, "-") }
