//go:build e2e

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// The README's walkthrough must produce the output it shows, where "…" matches
// any text.
func TestReadmeWalkthrough(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	readme := page.Read(t, "../README")
	n := newNewcomer(t)
	n.startDev(readme)

	n.replay(readme.Block("$ cd") + readme.Block("$ rm") + readme.Block("$ mailraft database activate"))
}

// So must the Safety Net guide's example of a shadow request and a gap.
func TestShadowRequestWalkthrough(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	n := newNewcomer(t)
	pids, _ := n.startDev(page.Read(t, "../README"))

	guide := page.Read(t, "queue/safety-net")
	shadowRequest := strings.Replace(guide.Block("$ kill -9"), "PID", pids["m2"], 1)
	n.replay(guide.Block("$ cd") + shadowRequest + guide.Block("$ mailraft safetynet purge"))
}

// The commands suggested by "mailraft dev" must work exactly as printed.
func TestDevHints(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	n := newNewcomer(t)
	_, hints := n.startDev(page.Read(t, "../README"))

	wants := []string{"^$", "Primary Safety Net", "1 stored", "was added", "mail/DB1/b/alice/new/"}
	if len(hints) != 1+len(wants) {
		t.Fatalf("the hints are %q", hints)
	}
	for i, want := range wants {
		n.expect(hints[0], hints[i+1], want)
	}
}

func TestDevRejectsAPortInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	taken := l.Addr().(*net.TCPAddr).Port
	for server, first := range map[string]int{"member": taken, "front end": taken - 1} {
		dev := exec.Command("timeout", "1m", exe, "dev", "--dir", t.TempDir(), "--members=1", "--frontend", "--smtp-port", fmt.Sprint(first))
		out, _ := dev.CombinedOutput()
		if !strings.Contains(string(out), "choose other ports with --smtp-port") {
			t.Errorf("the %s port is in use, but the output suggests no fix:\n%s", server, out)
		}
	}
}

// startDev runs "mailraft dev" until the test ends, and returns the members'
// PIDs by name and the commands it suggests. As with "go run", the binary isn't
// in the PATH.
func (n *newcomer) startDev(readme *page.Page) (pids map[string]string, hints []string) {
	n.t.Helper()
	n.path = "/usr/bin:/bin"
	dev := n.shell(strings.Replace(readme.Block("mailraft dev"), "go run ./cmd/mailraft", "exec bin/mailraft", 1))
	dev.Stderr = os.Stderr
	out, err := dev.StdoutPipe()
	if err == nil {
		err = dev.Start()
	}
	if err != nil {
		n.t.Fatal(err)
	}

	pids = map[string]string{}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "Console: ") {
			return pids, hints
		}
		if row := strings.Fields(lines.Text()); strings.Contains(lines.Text(), "/readyz") {
			pids[row[0]] = row[1]
		}
		if _, hint, ok := strings.Cut(lines.Text(), ":  "); ok {
			hints = append(hints, strings.TrimSpace(hint))
		}
	}
	n.t.Fatal("mailraft dev exited")
	return nil, nil
}

// replay runs the commands of a terminal transcript, and expects the output that
// it shows. The first command sets up the shell for each of the others.
func (n *newcomer) replay(transcript string) {
	n.t.Helper()
	steps := strings.Split("\n"+transcript, "\n$ ")[1:]
	for _, step := range steps[1:] {
		command, shown, _ := strings.Cut(step, "\n")
		want := strings.Join(strings.Fields(regexp.QuoteMeta(shown)), `\s+`)
		n.expect(steps[0], command, strings.ReplaceAll(want, "…", "(?s:.*)"))
	}
}

// expect runs setup and command in a shell and matches the output against want.
// Only read-only commands are retried.
func (n *newcomer) expect(setup, command, want string) {
	n.t.Helper()
	try := func() error {
		out, err := n.shell(setup + "\n" + command).CombinedOutput()
		if err != nil || !regexp.MustCompile(want).Match(out) {
			return fmt.Errorf("%s: error %v, want %q in:\n%s", command, err, want, out)
		}
		n.t.Logf("$ %s\n%s", command, out)
		return nil
	}

	if strings.HasPrefix(command, "grep") || strings.HasPrefix(command, "mailraft message show") {
		retry(n.t, try)
	} else if err := try(); err != nil {
		n.t.Fatal(err)
	}
}
