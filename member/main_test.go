package member

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"mailraft/member/boundary"
)

// TestMain runs more tests in parallel than there are CPUs, because members
// spend most of their time waiting for each other. The -parallel flag overrides
// this.
func TestMain(m *testing.M) {
	flag.Parse()
	isSet := false
	flag.Visit(func(f *flag.Flag) { isSet = isSet || f.Name == "test.parallel" })
	if !isSet {
		if err := flag.Set("test.parallel", fmt.Sprint(chooseParallelism())); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	boundary.ClientRenewTimeout = time.Minute
	os.Exit(m.Run())
}

// chooseParallelism returns how many clusters can run on two CPUs without
// missing heartbeats. The race detector makes a member use five times as much
// CPU time.
func chooseParallelism() int {
	info, ok := debug.ReadBuildInfo()
	if ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		return 4
	}
	return 20
}
