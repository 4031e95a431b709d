package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
)

// crashFile receives the Go runtime's report when the process crashes, for
// example from a panic or a failed allocation. It remains empty if the process
// is killed by a signal such as SIGKILL. This lets the next process distinguish
// a crash, which may have been caused by a message that was being delivered (a
// poison message), from a kill. See [InFlight].
const crashFile = "crash"

// OpenCrashReport directs the runtime's crash output to a file in dir. If the
// previous process crashed, its report is renamed and the new path is returned
// in last. Otherwise last is empty.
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
	defer f.Close() // SetCrashOutput duplicates the file descriptor
	if err := debug.SetCrashOutput(f, debug.CrashOptions{}); err != nil {
		return "", fmt.Errorf("set crash report file: %w", err)
	}
	return last, nil
}
