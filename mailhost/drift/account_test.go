package drift

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/mailhost/postfix"
)

var anna = accountTest{User: "anna", Password: "4711"}

func TestTryAccountRejectsWildcardsAndNewlines(t *testing.T) {
	for _, name := range []string{"*", "ann?", "anna>\r\nDATA", "anna\n"} {
		if _, err := tryAccount(t.Context(), Account{User: name}); err == nil || !strings.Contains(err.Error(), "not a valid username") {
			t.Errorf("%q: got %v, want an invalid username error", name, err)
		}
	}
}

func TestDovecotLoginDoesNotExposeThePassword(t *testing.T) {
	dir := t.TempDir()
	const script = `#!/bin/sh
case "$*" in *4711*) exit 64 ;; esac
read -r password && echo "pass=$password" && echo "Debug: $password" >&2
[ "$password" = 4711 ] && exit $RESULT
`
	if err := os.WriteFile(filepath.Join(dir, "doveadm"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	for code, want := range map[string]string{
		"0":  "accepted <nil>",
		"77": " rejected",
		"75": " command failed; run it to see why: doveadm auth login anna",
	} {
		t.Setenv("RESULT", code)
		text, err := anna.logInToDovecot(t.Context())
		if got := fmt.Sprint(text, " ", err); got != want {
			t.Errorf("exit code %s: got %q, want %q", code, got, want)
		}
	}
}

// serveReplies starts a fake SMTP server for one connection. It sends a
// greeting, then the next reply after each command.
func serveReplies(t *testing.T, replies ...string) postfix.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()

		fmt.Fprint(conn, "220 mx\r\n")
		for commands := bufio.NewScanner(conn); len(replies) > 0 && commands.Scan(); replies = replies[1:] {
			fmt.Fprint(conn, replies[0]+"\r\n")
		}
	}()
	return postfix.Listener{Host: "127.0.0.1", Port: l.Addr().(*net.TCPAddr).Port}
}

func TestSubmissionLoginListsTheMechanisms(t *testing.T) {
	got, err := anna.logInAt(t.Context(), serveReplies(t, "250-mx\r\n250 AUTH PLAIN LOGIN", "235 ok"))
	if want := "accepted (LOGIN PLAIN)"; got != want || err != nil {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestSubmissionLoginFailsOnRejectionOrCrash(t *testing.T) {
	for _, replies := range [][]string{
		{"250-mx\r\n250 AUTH PLAIN", "535 5.7.8 Error: authentication failed"},
		{"250-mx\r\n250 STARTTLS", "220 go on"},
		{},
	} {
		if _, err := anna.logInAt(t.Context(), serveReplies(t, replies...)); err == nil {
			t.Errorf("%q: login succeeded, want an error", replies)
		}
	}
}
