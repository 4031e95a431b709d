package selftest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/hook"
)

// tryLoginHook runs the hook as each system user that a login would run it as.
// The delivery test only covers running it as root, and an unprivileged user
// may be unable to read the hook's settings or look up users.
func (r *testRun) tryLoginHook(ctx context.Context) error {
	// Each of the site's post-login scripts runs the hook with OpConfirm, as
	// the script's owner. The hook checks that logins are allowed and then
	// executes the next program, for which /bin/true stands in.
	for _, owner := range r.HookSettings.ScriptOwners {
		if out, err := r.runHook(ctx, owner, "", hook.OpConfirm, "/bin/true"); err != nil {
			return loginHookError(owner, out, err)
		}
	}
	if !r.HookSettings.IsLoginUnprivileged || !r.IsPair {
		return nil
	}

	// On this site, the hook bumps UIDs at login without being root, so try
	// that as the mail's owner. The first step reads the marker (the file that
	// records a mailbox's last bump) of the real user that the test user is
	// modeled on, which exercises the real userdb. The other two remove the
	// test mailbox's marker and bump it again.
	owner := r.user.owner + ":" + cmp.Or(r.user.fields["lmtp"]["gid"], r.MailGID, r.serviceGID)
	for _, step := range []struct {
		home string
		op   mailbox.Operation
		user string
	}{
		{"", mailbox.OpMarker, r.user.model},
		{r.sandbox(), mailbox.OpRemoveMarker, r.user.name},
		{r.sandbox(), mailbox.OpBump, r.user.name},
	} {
		if out, err := r.runHook(ctx, owner, step.home, step.op, step.user); err != nil {
			return loginHookError(r.user.owner, out, err)
		}
	}
	return nil
}

func loginHookError(owner, output string, err error) error {
	return fmt.Errorf("self-test could not run the login hook: %s; fix this for system user %s",
		extractCause(debugLine.ReplaceAllString(cmp.Or(output, err.Error()), "")), owner)
}

// runHook runs the hook as owner, given as USER:GROUP, or as root if owner is
// empty. It returns the combined stdout and stderr. home becomes $HOME. If it's
// inside the self-test directory, the hook looks users up in the test's userdb
// instead of the site's.
func (r *testRun) runHook(ctx context.Context, owner, home string, op mailbox.Operation, arg string) (string, error) {
	args := []string{r.Hook(), string(op), arg}
	if owner != "" {
		// With "/" as the new root, chroot only switches users.
		args = append([]string{"chroot", "--userspec=" + owner, "--groups=", "/"}, args...)
	}

	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.WaitDelay = []string{"HOME=" + home}, time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (r *testRun) hookLog() string { return filepath.Join(r.Dir, hook.SelfTestLog) }

// readHookLog returns the errors that the hook logged during the test deliveries.
func (r *testRun) readHookLog() string {
	text, _ := os.ReadFile(r.hookLog()) // the log only adds detail to an error
	return string(text)
}
