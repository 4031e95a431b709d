//go:build e2e

package hosts

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"mailraft/lab/internal/build"
	"mailraft/member"
)

// runOnHosts starts n fresh machines and reruns the current test in a child
// process on their network. In the child, it returns the directory containing
// the named releases' packages. In the parent, it returns "", and the test
// should then return.
func runOnHosts(t *testing.T, n int, names ...string) (packages string) {
	t.Helper()
	const mark = "MAILRAFT_HOSTS_PACKAGES"
	if dir := os.Getenv(mark); dir != "" {
		return dir
	}
	if os.Getuid() != 0 {
		t.Skip("machines with systemd require root")
	}
	var lastSource string
	if slices.Contains(names, "last") {
		lastSource = build.CheckOutLastRelease(t)
	}

	debianHosts(t, "", "down") // machines of a test that was killed
	t.Cleanup(func() { debianHosts(t, "", "down") })
	dir := t.TempDir()
	var built error
	var wg sync.WaitGroup
	wg.Go(func() { built = buildPackages(dir, names, lastSource) }) // while the base image is downloaded
	_, err := tryDebianHosts("", "up", fmt.Sprint(n))
	wg.Wait()
	if err := errors.Join(err, built); err != nil {
		t.Fatal(err)
	}

	pattern := "^" + t.Name() + "$"
	if _, subtests, isChosen := strings.Cut(flag.Lookup("test.run").Value.String(), "/"); isChosen {
		pattern += "/" + subtests
	}
	cmd := exec.Command("./debian-hosts", "run", "client", "--", os.Args[0], "-test.run="+pattern, "-test.v", "-test.count=1")
	cmd.Args = append(cmd.Args, fmt.Sprint("-runs=", *downtimeRuns), fmt.Sprint("-logins=", *loginRate), fmt.Sprint("-users=", *crowdSize))
	cmd.Args = append(cmd.Args, fmt.Sprint("-large=", *isCrowdLarge), "-events="+*crowdEvents)
	cmd.Args = append(cmd.Args, fmt.Sprint("-core-percent=", *corePercent), fmt.Sprint("-admission=", *hasAdmission))
	cmd.Env = append(os.Environ(), mark+"="+dir)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	return ""
}

// releases lists the packages that a test can request, besides "last", which
// is the real previous release.
var releases = map[string]struct {
	version string
	edits   []build.Edit
}{
	"this":  {version: "0.1.0"},
	"next":  {version: "0.2.0", edits: build.NextRelease},
	"other": {version: "0.2.0", edits: build.ChangedHostFiles},
	"quick": {version: "0.1.0", edits: slices.Concat(build.QuickErasure, build.HeapProfile)},

	"current": {version: member.Version}, // like "this", but sorts after "last"
}

// buildPackages builds a Debian package for each named release in DIR/NAME.
func buildPackages(dir string, names []string, lastSource string) error {
	for _, name := range names {
		var err error
		if name == "last" {
			err = build.LastPackages(lastSource, filepath.Join(dir, name), "deb")
		} else {
			err = build.Packages(filepath.Join(dir, name), releases[name].version, "deb", releases[name].edits...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// debianHosts runs the debian-hosts script and returns its output.
func debianHosts(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	out, err := tryDebianHosts(stdin, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func tryDebianHosts(stdin string, args ...string) (string, error) {
	cmd := exec.Command("./debian-hosts", args...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("debian-hosts %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}
