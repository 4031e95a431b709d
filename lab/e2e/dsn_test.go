//go:build e2e

package e2e

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// A sender must receive exactly the DSNs it requested, and Python's email
// library must be able to parse them.
func TestDeliveryReports(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, slowTakeover)
	b.cli("directory", "domain", "add", "nowhere.test", "--any-mailbox", "--database", "DB1")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+startRejectingServer(t))
	b.cli("directory", "domain", "set", "nowhere.test", "--database", "DB2")
	b.cli("directory", "group", "add", "staff@example.test", "--member", "ann@example.test", "--member", "bob@example.test")
	host, port, err := net.SplitHostPort(b.Members[0].SMTP)
	if err != nil {
		t.Fatal(err)
	}
	runCommand(t, "python3", "testdata/dsn.py", "send", host, port, "asks@example.test", "carl@example.test=SUCCESS,FAILURE", "dora@example.test=FAILURE",
		"staff@example.test=SUCCESS", "gone@nowhere.test=FAILURE,DELAY", "silent@nowhere.test=NEVER")
	want := []string{
		"delivered 2.0.0 rfc822; carl@example.test rfc822; was+carl@example.test text/rfc822-headers",
		"expanded 2.0.0 rfc822; staff@example.test rfc822; was+staff@example.test text/rfc822-headers",
		"failed 5.1.1 rfc822; gone@nowhere.test rfc822; was+gone@nowhere.test message/rfc822",
	}
	for _, who := range []string{"carl", "dora", "ann", "bob"} {
		b.awaitMessage(who)
	}
	b.eventually("the sender gets its reports", func() error {
		if got := b.reports("asks"); !slices.Equal(got, want) {
			return errNotYet
		}
		return nil
	})
	time.Sleep(2 * time.Second) // for reports that must not arrive
	if got := b.reports("asks"); !slices.Equal(got, want) {
		t.Errorf("reports:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// reports returns the DSNs in a mailbox, as parsed by Python's email library.
func (b *boundary) reports(mailbox string) (lines []string) {
	b.t.Helper()
	files, err := filepath.Glob(filepath.Join(b.mailDir(), "DB1", "a", mailbox, "new", "*"))
	if err != nil {
		b.t.Fatal(err)
	}
	for _, f := range files {
		raw, err := os.ReadFile(f)
		if err != nil {
			b.t.Fatal(err)
		}
		c := exec.Command("python3", "testdata/dsn.py", "read")
		c.Stdin = bytes.NewReader(raw)
		out, err := c.CombinedOutput()
		if err != nil {
			b.t.Fatalf("%v: %s\n%s", err, out, raw)
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(out)), "\n")...)
	}
	slices.Sort(lines)
	return lines
}
