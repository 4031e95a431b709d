package doveadm

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLoggedErrorFailsACommandOnAConnection(t *testing.T) {
	const warning, failure = "\x03desync\n", "\x04broken\n"
	for _, c := range []struct {
		reply, log string
		hasFailed  bool
		exitCode   int
	}{
		{reply: "a\t\n+\n", log: warning},
		{reply: "a\t\n+\n", log: "\x02save: msgid=<Error: 1@example.org>\n"},
		{reply: "a\t\n+\n", log: failure, hasFailed: true},
		{reply: "\n-NOUSER\n", log: failure, hasFailed: true, exitCode: ExitUnknownUser},
		{reply: "\n-TEMPFAIL\n", log: failure, hasFailed: true},
		{reply: "\n-\n", log: warning, hasFailed: true, exitCode: ExitIncomplete},
	} {
		values, verdict, _ := strings.Cut(strings.TrimSuffix(c.reply, "\n"), "\n")
		if o := parseResponse(Command{}, values, verdict, c.log); (o.Failure != "") != c.hasFailed || o.ExitCode != c.exitCode {
			t.Errorf("reply %q, log %q: unexpected outcome %+v", c.reply, c.log, *o)
		}
	}
}

func TestCommandIsNotRunForAWildcardUser(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "doveadm"), []byte("#!/bin/sh\necho ran\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	for user, isRun := range map[string]bool{"ann@example.org": true, "*@example.org": false, "an?@example.org": false} {
		out, err := Server{}.Execute(t.Context(), Command{Name: "expunge", User: user})
		if (len(out) > 0) != isRun || (err == nil) != isRun {
			t.Errorf("%s: got %q and %v", user, out, err)
		}
	}
}

func TestOnlyNonFoldersAreSkipped(t *testing.T) {
	const parent = "\x04Mailbox Work: Failed to lookup mailbox status: Mailbox doesn't exist: Work\n"
	const unreadable = "\x04Mailbox Sent: Failed to lookup mailbox status: Permission denied\n"
	for log, hasFailed := range map[string]bool{parent: false, parent + unreadable: true, "": true} {
		if o := parseResponse(Command{SkipsNonFolders: true}, "a\t", "-NOTFOUND", log); (o.Failure != "") != hasFailed {
			t.Errorf("log %q: unexpected outcome %+v", log, *o)
		}
	}
}

func TestSearcherFindsATextAcrossWrites(t *testing.T) {
	const output = "1\tfirst\t4294967295\tsecond\t3\tsecond\t"
	for size := 1; size <= len(output); size++ {
		for wanted, want := range map[string]string{"\tfirst": "1", "\tsecond": "4294967295", "\tcond": ""} {
			s := &searcher{wanted: []byte(wanted)}
			for part := range slices.Chunk([]byte(output), size) {
				_, _ = s.Write(part)
			}
			if string(s.number) != want {
				t.Errorf("%q in writes of %d bytes: found %q", wanted, size, s.number)
			}
		}
	}
}

func TestSearcherUsesBoundedMemory(t *testing.T) {
	s := &searcher{wanted: []byte("wanted")}
	_, _ = s.Write(make([]byte, 1<<20))
	if len(s.tail) > len(s.wanted)+maxDigits {
		t.Errorf("searcher retained %d bytes, want at most the search text plus maxDigits", len(s.tail))
	}
}

// writeInParts writes text to w in parts of the given size.
func writeInParts(w *tableWriter, text string, size int) {
	for part := range slices.Chunk([]byte(text), size) {
		_, _ = w.Write(part)
	}
}

func TestLongHeadersAreTruncated(t *testing.T) {
	const columns = "uid hdr.subject flags"
	flags := strings.Repeat("keyword ", maxHeaderSize)
	for _, unit := range []string{"a", "\x02", `"`, `\`, `\u`, `","`, "\t", "\n", "я"} {
		for padding := range 7 { // to reach the limit at each byte of an escape sequence
			subject := strings.Repeat("x", padding) + strings.Repeat(unit, 10_000)
			line := strings.Repeat("1\t"+tabEscaper.Replace(subject)+"\t"+flags+"\t", 2)

			program := &tableWriter{columns: strings.Fields(columns), isJSON: true}
			writeInParts(program, string(formatValues(line, program.columns)), padding+1)
			connection := &tableWriter{columns: program.columns}
			writeInParts(connection, line, padding+1)

			for _, table := range [][]byte{program.text, formatValues(string(connection.text), connection.columns)} {
				var rows []map[string]string
				if err := json.Unmarshal(table, &rows); err != nil || len(rows) != 2 {
					t.Fatalf("%q: got %d rows and %v", unit, len(rows), err)
				}
				for _, row := range rows {
					got := row["hdr.subject"]
					if len(got) > maxHeaderSize+len("\ufffd") || !strings.HasPrefix(got, subject[:40]) || row["flags"] != flags {
						t.Errorf("%q: got %q", unit, row)
					}
				}
			}
		}
	}
}

func TestOutputBeyondTheLimitIsDiscarded(t *testing.T) {
	w := tableWriter{limit: 5}
	for range 3 {
		if n, err := w.Write([]byte("abc")); n != 3 || err != nil {
			t.Fatalf("Write returned %d, %v", n, err)
		}
	}
	if string(w.text) != "abcab" {
		t.Errorf("got %q, want abcab", w.text)
	}
}

func TestTableSizeIsLimitedByItsRows(t *testing.T) {
	for _, c := range []struct {
		rows, rowSize int
		isTooLarge    bool
	}{
		{rows: 10_000, rowSize: 1000},
		{rows: 10, rowSize: 100_000},
		{rows: 100, rowSize: 100_000, isTooLarge: true},
	} {
		line := strings.Repeat("1\t"+strings.Repeat("k", c.rowSize)+"\t", c.rows)
		columns := []string{"uid", "flags"}
		for isJSON, text := range map[bool]string{false: line, true: string(formatValues(line, columns))} {
			w := &tableWriter{columns: columns, isJSON: isJSON}
			if writeInParts(w, text, 8192); w.isTooLarge != c.isTooLarge || !w.isTooLarge && string(w.text) != text {
				t.Errorf("%+v, JSON %t: got isTooLarge %t with %d bytes buffered", c, isJSON, w.isTooLarge, len(w.text))
			}
		}
	}
}
