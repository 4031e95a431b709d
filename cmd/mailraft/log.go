package main

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"mailraft/internal/files"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"
)

// The journal of systemd knows the priority of a line only if the line begins with one of these prefixes. This file adds
// them when standard error is connected with the journal. See sd-daemon(3).
const (
	priorityError   = "<3>"
	priorityWarning = "<4>"
	priorityInfo    = "<6>"
	priorityDebug   = "<7>"
)

// newLogger returns the logger of a command that keeps running. It writes to standard error, and never waits for the reader.
func newLogger(name, level string, asJSON bool) hclog.Logger {
	var out io.Writer = mail.EscapingWriter{Writer: logbuffer.Stderr}
	isJournal := writesToJournal(os.Stderr)
	if isJournal {
		out = newJournalWriter(out)
	}

	log := hclog.New(&hclog.LoggerOptions{
		Name:               name,
		Level:              hclog.LevelFromString(level),
		Output:             out,
		JSONFormat:         asJSON,
		JSONEscapeDisabled: true,
		DisableTime:        isJournal && !asJSON, // the journal records the time itself
	})

	logbuffer.Stderr.Use(func(lines int) {
		log.Error("dropped log lines because the log reader stalled", "lines", lines)
	})
	files.SetStateLogger(log.Warn)
	return log
}

// errorWriter returns a writer for the error that ends a command. If out is connected with the
// journal, the error gets its priority there.
func errorWriter(out io.Writer) io.Writer {
	f, isFile := out.(*os.File)
	if f == os.Stderr && logbuffer.Stderr.IsUsed() {
		out = logbuffer.Stderr // the error must follow the log, and must not block the exit
	}
	if isFile && writesToJournal(f) {
		return priorityWriter{out, priorityError}
	}
	return out
}

// writesToJournal reports whether a file is connected with the journal of systemd. See
// JOURNAL_STREAM in systemd.exec(5).
func writesToJournal(f *os.File) bool {
	var stat unix.Stat_t
	if unix.Fstat(int(f.Fd()), &stat) != nil {
		return false
	}
	return os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// newJournalWriter returns a writer that passes the level of log lines to the journal, so that
// "journalctl -p warning" selects them.
func newJournalWriter(out io.Writer) io.Writer {
	return hclog.NewLeveledWriter(priorityWriter{out, priorityInfo}, map[hclog.Level]io.Writer{
		hclog.Error: priorityWriter{out, priorityError},
		hclog.Warn:  priorityWriter{out, priorityWarning},
		hclog.Debug: priorityWriter{out, priorityDebug},
		hclog.Trace: priorityWriter{out, priorityDebug},
	})
}

// priorityWriter writes the priority of sd-daemon(3) in front of each line. Each call of Write
// must contain whole lines.
type priorityWriter struct {
	out    io.Writer
	prefix string
}

// Write implements io.Writer.
func (w priorityWriter) Write(p []byte) (int, error) {
	lines := bytes.ReplaceAll(bytes.TrimSuffix(p, []byte("\n")), []byte("\n"), []byte("\n"+w.prefix))
	if _, err := fmt.Fprintf(w.out, "%s%s\n", w.prefix, lines); err != nil {
		return 0, err
	}
	return len(p), nil
}
