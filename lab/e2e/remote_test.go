//go:build e2e

package e2e

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// runRemote runs a command as a remote administrator, using the certificate in
// dir (if any) and with no access to the socket.
func (b *boundary) runRemote(dir, stdin string, args ...string) (out string, code int) {
	b.t.Helper()
	cmd := exec.CommandContext(b.ctx, b.Exe, append(args, "--identity", dir)...)
	cmd.Stdin = strings.NewReader(stdin)
	text, err := cmd.CombinedOutput()
	if e := (*exec.ExitError)(nil); err != nil && !errors.As(err, &e) {
		b.t.Fatal(err)
	}
	return string(text), cmd.ProcessState.ExitCode()
}

// checkClientRights checks that the API on the cluster port requires a
// certificate and enforces its role. It returns the tokens it used.
func (b *boundary) checkClientRights() (tokens []string) {
	b.t.Helper()
	addr, dir := b.clusterAddr(b.Members[0]), b.t.TempDir()
	want := func(who string, code int, text string, args ...string) {
		b.t.Helper()
		out, got := b.runRemote(filepath.Join(dir, who), "", append(args, "--addr", addr)...)
		if got != code || !strings.Contains(out, text) {
			b.t.Errorf("%s: mailraft %s: %d, %s; want %d, %q", who, strings.Join(args, " "), got, out, code, text)
		}
	}
	want("nobody", 77, "no client certificate", "boundary", "members")
	for who, role := range map[string]string{"looks": "reader", "changes": "client"} {
		token := strings.TrimSpace(b.cli("boundary", "token", "--role", role, "-o", "id"))
		tokens = append(tokens, token)
		if out, code := b.runRemote(filepath.Join(dir, who), token, "boundary", "enroll", "--name", who, "--token", "-", addr); code != 0 {
			b.t.Fatalf("enroll a %s: %s", role, out)
		}
		if out, code := b.runRemote(filepath.Join(dir, "again"), token, "boundary", "enroll", "--name", "again", "--token", "-", addr); code == 0 || !strings.Contains(out, "already been used") {
			b.t.Errorf("a used token: %d, %s", code, out)
		}
		want(who, 0, "m3", "boundary", "members")
	}
	want("looks", 77, "does not allow making changes or reading mail", "config", "set", "failover-after=31s")
	want("looks", 77, "does not allow making changes or reading mail", "boundary", "token")
	want("looks", 77, "does not allow making changes or reading mail", "snapshot", "save", filepath.Join(dir, "all"))
	want("looks", 77, "does not allow making changes or reading mail", "database", "verify", "DB1")
	want("changes", 0, "", "config", "set", "failover-after=31s", "--reason", "from afar")
	b.eventually("the log names the client that made the change", func() error {
		text, err := os.ReadFile(filepath.Join(b.Members[0].Dir, "mailraft.log"))
		if err == nil && !strings.Contains(string(text), `"by":"client:changes"`) {
			err = errNotYet
		}
		return err
	})
	if out := b.cli("boundary", "client", "list"); !strings.Contains(out, "looks") || !strings.Contains(out, "changes") {
		b.t.Errorf("clients: %s", out)
	}
	b.cli("boundary", "client", "remove", "changes")
	want("changes", 77, "rejected this certificate", "boundary", "members")
	want("looks", 0, "m3", "boundary", "members")
	return tokens
}
