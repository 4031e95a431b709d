package doveadm

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// logWithStatusZero returns a Server whose doveadm and hook succeed, but log the text.
func logWithStatusZero(t *testing.T, text string) Server {
	dir := t.TempDir()
	s := Server{Config: filepath.Join(dir, "dovecot.conf")}
	if err := os.Mkdir(s.OwnDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"doveadm", Hook} {
		if err := os.WriteFile(filepath.Join(s.OwnDir(), name), []byte("#!/bin/sh\necho \"$LOG\" >&2\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", s.OwnDir())
	t.Setenv("LOG", text)
	return s
}

func TestOnlyTheLevelAfterThePrefixFailsACommand(t *testing.T) {
	const quoted = "Info: copy from INBOX: box=A, uid=1, msgid=<Error: 1@x> doveadm(ann): Error: x, subject=a?Error: b"
	for _, prefix := range []string{
		"", "doveadm(ann): ", "doveadm(ann)<71><Zm9v>: ", "dsync-local(ann)<Zm9v>: ", "DOVEADM ann [71] ",
		"doveadm(a (b)): ", "doveadm(a(): ", "doveadm(Error: a): ", "doveadm(Info: a): ",
	} {
		for text, hasFailed := range map[string]bool{
			quoted:                              false,
			"Warning: Mailbox Error: 1: resync": false,
			"Error: Mailbox Info: 1: broken":    true,
			"Fatal: broken":                     true,
			quoted + "\nError: broken":          true,
		} {
			o := logWithStatusZero(t, prefix+text).Run(t.Context(), Command{})
			if (o.Failure != "") != hasFailed || strings.Contains(o.Failure, "msgid") {
				t.Errorf("%q: got failure %q", prefix+text, o.Failure)
			}
		}
	}
}

// The hook logs doveadm's error even if a UID bump has taken effect.
func TestHookIsJudgedByItsExitStatus(t *testing.T) {
	s := logWithStatusZero(t, Hook+": doveadm failed (exit status 0): doveadm(ann): Error: a plugin is broken")
	if _, err := s.Execute(t.Context(), Command{IsHook: true}); err != nil {
		t.Error(err)
	}
}
