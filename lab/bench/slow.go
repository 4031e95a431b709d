package bench

import (
	"errors"
	"fmt"
	"os/exec"
	"time"
)

// ErrNoStrace is returned if Plan.SyncTime is set but strace isn't installed.
var ErrNoStrace = errors.New("cannot slow down syncs: strace is not installed")

// slowSyncs returns a command prefix that uses strace to delay every fsync and
// fdatasync by d, including in child processes. Other system calls aren't
// intercepted. It returns nil if d isn't positive.
func slowSyncs(d time.Duration) ([]string, error) {
	if d <= 0 {
		return nil, nil
	}
	path, err := exec.LookPath("strace")
	if err != nil {
		return nil, ErrNoStrace
	}
	return []string{path, "-D", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprintf("inject=fsync,fdatasync:delay_enter=%d", d.Microseconds())}, nil
}
