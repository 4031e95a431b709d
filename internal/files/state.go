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

// ReadState decodes a JSON state file that the caller can do without. It returns
// the zero value if the file is missing, unreadable or corrupt, and logs the
// latter two. read is os.ReadFile or a substitute.
func ReadState[T any](read func(string) ([]byte, error), path string) (value T) {
	text, err := read(path)
	err = cmp.Or(err, json.Unmarshal(text, &value))
	ReportState(path, err)
	if err != nil {
		return *new(T) // value may be partly decoded
	}
	return value
}

// stateLog is process-wide, because state is mostly read by small accessors
// that are shared by the daemons and the CLI and have no logger.
var stateLog = struct {
	sync.Mutex
	warn     func(msg string, args ...any)
	reported map[string]bool // by path
}{reported: map[string]bool{}}

// SetStateLogger sends warnings about state files to warn instead of stderr.
func SetStateLogger(warn func(msg string, args ...any)) {
	stateLog.Lock()
	defer stateLog.Unlock()
	stateLog.warn = warn
}

// ReportState records the outcome of reading a state file. Some files are
// polled, so an error is only logged once until the file is fixed or removed.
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
