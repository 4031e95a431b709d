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

// This file prints API responses in the format selected by --output: a table
// for people, or json, jsonl or id for scripts. Use printList for a list,
// printDocument for a single object, and sendChange for the result of a change.
// The helpers at the end format table cells.

const (
	outputTable     = "table"
	outputJSON      = "json"
	outputJSONLines = "jsonl" // one JSON object per line
	outputID        = "id"    // one name or ID per line
)

// screen is a writer for human-readable output. It replaces control characters
// other than newline with "?". Addresses, subjects and replies come from
// untrusted hosts, which must not be able to inject escape sequences or change
// the text direction.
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

// A listing describes how to print a list of T.
type listing[T any] struct {
	noun          string                            // singular name of an item
	header        string                            // tab-separated column names
	row           func(now mail.Time, item T) cells // now is the cluster time of the response, for computing ages
	id            func(T) any                       // output for "-o id"; nil means the first column
	fitToTerminal bool                              // truncate the last column to fit the terminal

	// compare sorts the table's rows. If it's nil, they stay in the API's order.
	compare func(a, b T) int
}

// printList fetches a list from the API and prints it in the selected format.
// JSON is passed through unchanged.
func printList[T any](s *session, route string, q url.Values, l listing[T]) error {
	switch s.output {
	case outputJSON:
		return s.download(s.rawOut, route, q, "application/json")
	case outputJSONLines:
		return s.download(s.rawOut, route, q, api.TypeLines)
	case outputID:
		return api.Each(s.ctx, s.client, route, q, func(item T) error {
			_, err := fmt.Fprintln(mail.EscapingWriter{Writer: s.rawOut}, l.idOf(item))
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
		if width := terminalWidth(w.Writer); l.fitToTerminal && width > 0 {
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
			strings.Join(doc.Unreachable, " and "), english.PluralWord(2 /* quantity */, l.noun, "" /* plural */))
	}
}

// printDocument prints doc, a single object, in the selected format. The JSON
// formats encode doc itself, "-o id" prints only id, and the table format calls
// printText. printText may be nil if the caller knows that the table format
// isn't selected.
func printDocument(s *session, doc, id any, printText func(screen)) error {
	var err error
	switch s.output {
	case outputJSON:
		err = writeJSON(s.rawOut, doc)
	case outputJSONLines:
		err = mail.NewJSONEncoder(s.rawOut).Encode(doc)
	case outputID:
		_, err = fmt.Fprintln(mail.EscapingWriter{Writer: s.rawOut}, id)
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

const maxChangeRows = 50

// sendChange posts req, a request to change the cluster, and prints the result.
// The member skips any items that the operation doesn't apply to. If it skipped
// some and changed none, sendChange returns an error.
func (s *session) sendChange(route string, q url.Values, req anyRequest) error {
	c, err := s.sendChangeAllowingSkips(route, q, req)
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

// sendEmptyRequest returns the implementation of a command that posts a change
// with no options to route.
func sendEmptyRequest(route string) func(*session) error {
	return func(s *session) error { return s.sendChange(route, nil, &api.ChangeRequest{}) }
}

// sendChangeAllowingSkips is like [session.sendChange], but returns the result
// and never treats skipped items as an error.
func (s *session) sendChangeAllowingSkips(route string, q url.Values, req anyRequest) (api.Change, error) {
	c, err := post[api.Change](s, route, q, req)
	if err != nil {
		return c, err
	}
	s.printWarnings(c.Warnings...)
	return c, s.printChange(c)
}

func (s *session) printWarnings(warnings ...string) {
	for _, w := range warnings {
		s.errs.println("warning: " + localizeTimes(w))
	}
}

// printChange prints the result of a change, one item per affected object. Two
// actions mean that the object wasn't changed: ops.None, if it was already in
// the requested state, and ops.Skip, if the operation doesn't apply to it. The
// table omits the first kind, "-o id" omits both, and JSON includes everything.
func (s *session) printChange(c api.Change) error {
	switch s.output {
	case outputJSON:
		return writeJSON(s.rawOut, c)
	case outputJSONLines, outputID:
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

	// newTable wraps its writer in a screen, so it's safe to pass rawOut.
	t := newTable(s.rawOut, "" /* header */)
	rows, hiddenSkips := 0, 0
	for _, item := range c.Items {
		if item.Action == ops.None {
			continue
		}
		if rows++; rows <= maxChangeRows {
			// Only a skipped item has a Reason, and it has no From or To.
			detail := truncateText(localizeTimes(changeText(item.From, item.To)+item.Reason), changeWidth)
			t.addRow(string(item.Action), string(item.Kind), item.Name, detail)
		} else if item.Action == ops.Skip {
			hiddenSkips++
		}
	}
	t.Flush()
	if rows > maxChangeRows {
		s.printf("… and %s more\n", formatCount(rows-maxChangeRows))
	}
	if hiddenSkips > 0 {
		s.printf("%s of those skipped; use -o jsonl to see why\n", formatCount(hiddenSkips))
	}

	switch {
	case c.DryRun:
		s.printf("dry run: %d would be changed\n", c.Count)
	case c.Index > 0: // the change was written to the Raft log
		s.printf("%d changed\n", c.Count)
	default:
		s.println("nothing to change")
	}
	return nil
}

// changeWidth is the maximum width, in characters, of a change's description.
const changeWidth = 100

// changeText formats a change as "from -> to". If either is empty, it just
// returns to. If the result would exceed changeWidth, it omits the words that
// both values share, so "a b c" and "a b d" would give "c -> d".
func changeText(from, to string) string {
	if from == "" || to == "" {
		return to
	}
	text := from + " -> " + to
	if len(text) <= changeWidth {
		return text
	}
	fromWords, toWords := strings.Fields(from), strings.Fields(to)
	without := func(words, others []string) string {
		isShared := func(word string) bool { return slices.Contains(others, word) }
		return orDash(strings.Join(slices.DeleteFunc(slices.Clone(words), isShared), " "))
	}
	return without(fromWords, toWords) + " -> " + without(toWords, fromWords)
}

// formatTime formats t in the local time zone. It returns "" if t is zero.
func formatTime(t mail.Time) string { return localizeTimes(t.String()) }

// localizeTimes converts any timestamps in text to the local time zone. It's
// for text generated by a member, which doesn't know the user's zone. Don't use
// it on subjects or SMTP replies, which must be shown as received.
func localizeTimes(text string) string { return mail.LocalizeTimes(text, time.Local) }

// formatAge returns the time elapsed from t to now, or "-" if t is zero.
func formatAge(now, t mail.Time) string {
	if t == 0 {
		return "-"
	}
	return shortDuration(now.Sub(t))
}

// formatDue returns the time remaining until t, such as "in 5m", or "due" if t
// is zero or has passed.
func formatDue(now, t mail.Time) string {
	if t == 0 || t <= now {
		return "due"
	}
	return "in " + shortDuration(t.Sub(now))
}

// shortDuration formats d, rounded to at most two units. Negative durations are
// shown as zero.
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

// formatCount formats n with thousands separators.
func formatCount[N int | int64](n N) string { return humanize.Comma(int64(n)) }

// countItems returns n followed by the singular or plural of noun, such as
// "1,200 messages".
func countItems[N int | int64](n N, noun string) string { return english.Plural(int(n), noun, "") }

// joinLines trims s and collapses each run of whitespace, including newlines,
// to a single space.
func joinLines(s string) string { return strings.Join(strings.Fields(s), " ") }

// truncateText returns s as a single line of at most n characters.
func truncateText(s string, n int) string {
	return mail.Truncate(joinLines(s), n)
}

func orDash(s string) string { return cmp.Or(s, "-") }
