package porttest

import (
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/port"
)

// clusterPrefix starts the import paths of the packages below cluster.
var clusterPrefix = strings.TrimSuffix(reflect.TypeFor[port.Port]().PkgPath(), "port")

// Main runs a package's tests and then checks for goroutine leaks. It fails if
// goroutines from Raft or the cluster packages are still running five seconds
// later, which points to a bug in a Close or Shutdown method. Call it from
// TestMain; it doesn't return.
func Main(m *testing.M) {
	code := m.Run()
	if leaked := leakedStacks(); code == 0 && leaked != "" {
		fmt.Fprintf(os.Stderr, "these goroutines are still running:\n%s\n", leaked)
		code = 1
	}
	os.Exit(code)
}

// leakedStacks waits up to five seconds for Raft and cluster goroutines to
// exit. It returns the stack traces of any that remain, or "" if there are
// none.
func leakedStacks() string {
	var leaked []string
	for range 500 {
		buf := make([]byte, 1<<20)
		buf = buf[:runtime.Stack(buf, true)]
		leaked = nil
		for _, g := range strings.Split(string(buf), "\n\n")[1:] { // skip the current goroutine
			if strings.Contains(g, clusterPrefix) || strings.Contains(g, "hashicorp/raft") {
				leaked = append(leaked, g)
			}
		}
		if len(leaked) == 0 {
			return ""
		}
		time.Sleep(10 * time.Millisecond)
	}
	return strings.Join(leaked, "\n\n")
}
