package bench

import (
	"errors"
	"fmt"
	"os/exec"
	"time"
)

// ErrNoStrace is returned if strace is missing, which is needed to slow down syncs.
var ErrNoStrace = errors.New("cannot slow down syncs: strace is not installed")

// slowSyncs returns a command prefix that delays each sync of a command and its children by d.
// It uses strace, which intercepts no other system calls.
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
