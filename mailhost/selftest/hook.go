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
	// A post-login script of the site's that drops root privileges runs the
	// hook again with OpConfirmLogin, to check that logins are still allowed.
	// Do the same as each such script's USER:GROUP. The hook then executes the
	// next program, for which /bin/true stands in.
	for _, owner := range r.HookSettings.ScriptOwners {
		if out, err := r.runHook(ctx, owner, "" /* home */, hook.OpConfirmLogin, "/bin/true"); err != nil {
			return loginHookError(owner, out, err)
		}
	}
	if !r.HookSettings.IsLoginUnprivileged || !r.IsPair {
		return nil
	}

	// On a pair, the hook also bumps UIDs at login. This site has it do so
	// without being root, so try that as the mail's owner.
	owner := r.mailOwner()
	// Reading the marker of the model, who is a real user, checks that the hook
	// can use the site's userdb, without changing a real mailbox. The test
	// delivery has already bumped the fake user's mailbox, so its marker must
	// be removed before it can be bumped again.
	for _, step := range []struct {
		home string
		op   mailbox.Operation
		user string
	}{
		{"", mailbox.OpMarker, r.fakeUser.model},
		{r.sandboxDir(), mailbox.OpRemoveMarker, r.fakeUser.name},
		{r.sandboxDir(), mailbox.OpBump, r.fakeUser.name},
	} {
		if out, err := r.runHook(ctx, owner, step.home, step.op, step.user); err != nil {
			return loginHookError(r.fakeUser.systemUser, out, err)
		}
	}
	return nil
}

// trySendmailHook runs the hook as LMTP does for a Sieve redirect or reply: as
// the mail's owner, without the extra groups that let LMTP itself read our
// files. If that fails, so do all deliveries to users who forward their mail.
func (r *testRun) trySendmailHook(ctx context.Context) error {
	if !r.WrapsSendmail {
		return nil
	}
	if out, err := r.runHook(ctx, r.mailOwner(), "" /* home */, hook.OpSendmail, "/bin/true"); err != nil {
		return fmt.Errorf("self-test could not start sendmail for Sieve redirects: %s; let system user %s enter %s, for example with chmod o+x",
			extractCause(cmp.Or(out, err.Error())), r.fakeUser.systemUser, filepath.Dir(r.Config))
	}
	return nil
}

// mailOwner returns the USER:GROUP that owns the test mailbox.
func (r *testRun) mailOwner() string {
	return r.fakeUser.systemUser + ":" + cmp.Or(r.fakeUser.userdbFields["lmtp"]["gid"], r.MailGID, r.serviceGID)
}

// loginHookError reports the cause of a failed runHook, ignoring Dovecot's
// debug lines in output.
func loginHookError(owner, output string, err error) error {
	return fmt.Errorf("self-test could not run the login hook: %s; fix this for system user %s",
		extractCause(debugLine.ReplaceAllString(cmp.Or(output, err.Error()), "")), owner)
}

// runHook runs the hook as owner, given as USER:GROUP, or as root if owner is
// empty. It returns the combined stdout and stderr.
//
// home becomes $HOME, which is how the hook recognizes a self-test. If it's
// inside r.Dir, the hook looks users up in the test's userdb. If it's empty,
// the hook uses the site's.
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
