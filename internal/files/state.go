package files

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
)

// ReadState reads and decodes an optional JSON state file. It returns the zero
// value if the file is missing, unreadable or corrupt, and logs a warning in
// the last two cases. read is normally os.ReadFile.
func ReadState[T any](read func(string) ([]byte, error), path string) (value T) {
	text, err := read(path)
	err = cmp.Or(err, json.Unmarshal(text, &value))
	ReportState(path, err)
	if err != nil {
		return *new(T) // value may be partly decoded
	}
	return value
}

// stateLog holds the logger for state file warnings. It's global because most
// state is read by small accessors that are shared by the daemons and the CLI
// and have no logger of their own.
var stateLog = struct {
	sync.Mutex
	warn     func(msg string, args ...any)
	reported map[string]bool // paths whose current failure has been logged
}{reported: map[string]bool{}}

// SetStateLogger sends warnings about state files to warn instead of stderr.
func SetStateLogger(warn func(msg string, args ...any)) {
	stateLog.Lock()
	defer stateLog.Unlock()
	stateLog.warn = warn
}

// ReportState logs a warning if err, the result of reading the state file at
// path, is anything other than nil or fs.ErrNotExist. Since some files are
// polled, it doesn't warn about the same path again until the file has been
// fixed or removed.
func ReportState(path string, err error) {
	const msg = "ignoring unreadable state file; check the disk and the file's permissions"

	stateLog.Lock()
	defer stateLog.Unlock()

	switch {
	case err == nil, errors.Is(err, fs.ErrNotExist):
		delete(stateLog.reported, path)
		return
	case stateLog.reported[path]:
		return
	case stateLog.warn != nil:
		stateLog.warn(msg, "file", path, "error", err)
	default:
		fmt.Fprintf(os.Stderr, "mailraft: %s: file=%q error=%q\n", msg, path, err)
	}
	stateLog.reported[path] = true
}
