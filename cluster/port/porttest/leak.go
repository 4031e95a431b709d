package porttest

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"
)

// Main runs the tests of a package. It fails if goroutines of Raft or of the cluster
// packages are still running a few seconds later, because then a Close or Shutdown has
// leaked them. Call it from TestMain.
func Main(m *testing.M) {
	code := m.Run()
	if left := findRunning(); code == 0 && left != "" {
		fmt.Fprintf(os.Stderr, "these goroutines are still running:\n%s\n", left)
		code = 1
	}
	os.Exit(code)
}

// findRunning returns the stacks of such goroutines, or "" if all end within five seconds.
func findRunning() string {
	var left []string
	for range 500 {
		buf := make([]byte, 1<<20)
		buf = buf[:runtime.Stack(buf, true)]
		left = nil
		for _, g := range strings.Split(string(buf), "\n\n")[1:] { // the first is this one
			if strings.Contains(g, "mailraft/cluster/") || strings.Contains(g, "hashicorp/raft") {
				left = append(left, g)
			}
		}
		if len(left) == 0 {
			return ""
		}
		time.Sleep(10 * time.Millisecond)
	}
	return strings.Join(left, "\n\n")
}
