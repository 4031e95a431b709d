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

// Line prefixes that set a message's priority in the systemd journal. We only
// add them if standard error is connected to the journal. See sd-daemon(3).
const (
	priorityError   = "<3>"
	priorityWarning = "<4>"
	priorityInfo    = "<6>"
	priorityDebug   = "<7>"
)

// newLogger returns a logger for a long-running command. name labels each line,
// and level is the lowest level to log, such as "info".
//
// The logger writes to logbuffer.Stderr, which drops lines rather than blocking
// if the reader stalls.
func newLogger(name, level string, asJSON bool) hclog.Logger {
	// Log messages can quote untrusted text, so escape control characters.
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
		DisableTime:        isJournal && !asJSON, // the journal adds its own timestamps
	})

	// Mark the buffer as used (see errorWriter), and have it report dropped lines.
	logbuffer.Stderr.Use(func(lines int) {
		log.Error("dropped log lines because the log reader stalled", "lines", lines)
	})
	// Send warnings about unreadable state files to this logger too.
	files.SetStateLogger(log.Warn)
	return log
}

// errorWriter wraps out for printing a command's final error. If out is
// connected to the journal, the message is logged with error priority.
func errorWriter(out io.Writer) io.Writer {
	f, isFile := out.(*os.File)
	if f == os.Stderr && logbuffer.Stderr.IsUsed() {
		// A logger is using the buffer. Go through it too, so that the error
		// appears after the queued log lines and can't block the exit.
		out = logbuffer.Stderr
	}
	if isFile && writesToJournal(f) {
		return priorityWriter{out, priorityError}
	}
	return out
}

// writesToJournal reports whether f is connected to the systemd journal. See
// JOURNAL_STREAM in systemd.exec(5).
func writesToJournal(f *os.File) bool {
	var stat unix.Stat_t
	if unix.Fstat(int(f.Fd()), &stat) != nil {
		return false
	}
	return os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// newJournalWriter returns a writer that maps log levels to journal priorities,
// so that filters like "journalctl -p warning" work.
func newJournalWriter(out io.Writer) io.Writer {
	return hclog.NewLeveledWriter(priorityWriter{out, priorityInfo}, map[hclog.Level]io.Writer{
		hclog.Error: priorityWriter{out, priorityError},
		hclog.Warn:  priorityWriter{out, priorityWarning},
		hclog.Debug: priorityWriter{out, priorityDebug},
		hclog.Trace: priorityWriter{out, priorityDebug},
	})
}

// priorityWriter adds an sd-daemon(3) priority prefix to every line. Each Write
// must consist of whole lines.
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
