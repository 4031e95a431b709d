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

// TestMain runs more tests in parallel than there are processors, because members
// mostly wait for each other. The flag -parallel overrides this.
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
	boundary.ClientRenewTime = time.Minute
	os.Exit(m.Run())
}

// chooseParallelism returns how many boundaries two processors can run without missed heartbeats.
// With the race detector, a member needs five times as much processor time.
func chooseParallelism() int {
	info, ok := debug.ReadBuildInfo()
	if ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		return 4
	}
	return 20
}
