package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
)

// crashFile receives the report of the Go runtime when the process crashes, for
// example by a panic or because it is out of memory. It stays empty if the process is
// killed from outside. So the next process can tell a crash, which a message may have caused, from a
// kill; see InFlight.
const crashFile = "crash"

// OpenCrashReport makes the runtime write crash reports into dir. If the last process has
// left a report, OpenCrashReport keeps it and returns its path in last.
func OpenCrashReport(dir string) (last string, err error) {
	path := filepath.Join(dir, crashFile)
	if info, err := os.Stat(path); err == nil && info.Size() > 0 {
		last = path + ".last"
		if err := os.Rename(path, last); err != nil {
			return "", fmt.Errorf("save crash report: %w", err)
		}
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", fmt.Errorf("create crash report file: %w", err)
	}
	defer f.Close() // the runtime has duplicated the file descriptor
	if err := debug.SetCrashOutput(f, debug.CrashOptions{}); err != nil {
		return "", fmt.Errorf("set crash report file: %w", err)
	}
	return last, nil
}
