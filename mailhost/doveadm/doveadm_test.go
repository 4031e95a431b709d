package doveadm

import (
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
		{reply: "a\t\n+\n", log: failure, hasFailed: true},
		{reply: "\n-NOUSER\n", log: failure, hasFailed: true, exitCode: ExitUnknownUser},
		{reply: "\n-TEMPFAIL\n", log: failure, hasFailed: true},
		{reply: "\n-\n", log: warning, hasFailed: true, exitCode: ExitIncomplete},
	} {
		values, verdict, _ := strings.Cut(strings.TrimSuffix(c.reply, "\n"), "\n")
		if o := parseResponse(Command{}, values, verdict, c.log); (o.Failure != "") != c.hasFailed || o.ExitCode != c.exitCode {
			t.Errorf("%q with the log %q: %+v", c.reply, c.log, *o)
		}
	}
}

func TestOnlyNonFoldersAreSkipped(t *testing.T) {
	const parent = "\x04Mailbox Work: Failed to lookup mailbox status: Mailbox doesn't exist: Work\n"
	const unreadable = "\x04Mailbox Sent: Failed to lookup mailbox status: Permission denied\n"
	for log, hasFailed := range map[string]bool{parent: false, parent + unreadable: true, "": true} {
		if o := parseResponse(Command{SkipsNonFolders: true}, "a\t", "-NOTFOUND", log); (o.Failure != "") != hasFailed {
			t.Errorf("with the log %q: %+v", log, *o)
		}
	}
}

func TestSearcherFindsATextAcrossWrites(t *testing.T) {
	const output = "first\tsecond\tthird\t"
	for size := 1; size <= len(output); size++ {
		for wanted, want := range map[string]bool{"\tsecond": true, "\tcond": false} {
			s := &searcher{wanted: []byte(wanted)}
			for part := range slices.Chunk([]byte(output), size) {
				_, _ = s.Write(part)
			}
			if s.isFound != want {
				t.Errorf("%q in writes of %d bytes: found is %v", wanted, size, s.isFound)
			}
		}
	}
}

func TestSearcherUsesBoundedMemory(t *testing.T) {
	s := &searcher{wanted: []byte("wanted")}
	_, _ = s.Write(make([]byte, 1<<20))
	if len(s.tail) > len(s.wanted) {
		t.Errorf("it keeps %d bytes", len(s.tail))
	}
}
