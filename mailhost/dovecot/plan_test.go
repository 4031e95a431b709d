package dovecot

import (
	"os"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/hosttest"
)

func TestApplyDoesNotReplaceAnUnreadableFile(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	path := system.Path("/etc/dovecot/mailraft/mailraft.sieve")
	h.Must(os.MkdirAll(system.Path("/etc/dovecot/mailraft"), 0o755))
	h.Must(os.Symlink("mailraft.sieve", path)) // even root can't read a symlink loop

	plan, err := planPair(t, h)
	h.Must(err)
	if plan.Apply(t.Context()) == nil {
		t.Error("Apply succeeded, although it could not have restored the file")
	}
	if _, err := os.Readlink(path); err != nil {
		t.Error("the file was replaced:", err)
	}
}
