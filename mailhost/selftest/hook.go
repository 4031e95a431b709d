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

// A delivery tries the hook as root. At some sites, a login runs it as another system user, who may be unable to read its settings
// or to look up users. This file tries that.

// tryLogin runs the hook as each such system user.
func (r *rehearsal) tryLogin(ctx context.Context) error {
	for _, owner := range r.HookSettings.ScriptOwners {
		if out, err := r.runHook(ctx, owner, "", hook.OpConfirm, "/bin/true"); err != nil {
			return explainLogin(owner, out, err)
		}
	}
	if !r.HookSettings.IsLoginUnprivileged || !r.IsPair {
		return nil
	}

	// The first step asks the real user database about the real user. The others raise the made-up mailbox again.
	owner := r.user.owner + ":" + cmp.Or(r.user.fields["lmtp"]["gid"], r.MailGID, r.serviceGID)
	for _, step := range []struct {
		home string
		op   mailbox.Operation
		user string
	}{{"", mailbox.OpMarker, r.user.model}, {r.root(), mailbox.OpRelease, r.user.name}, {r.root(), mailbox.OpClaim, r.user.name}} {
		if out, err := r.runHook(ctx, owner, step.home, step.op, step.user); err != nil {
			return explainLogin(r.user.owner, out, err)
		}
	}
	return nil
}

func explainLogin(owner, output string, err error) error {
	return fmt.Errorf("self-test could not run the login hook: %s; fix this for system user %s",
		findCause(debugLine.ReplaceAllString(cmp.Or(output, err.Error()), "")), owner)
}

// runHook runs the hook as USER:GROUP, or as root if owner is empty. It returns its output and its errors. A home below the directory
// of the rehearsal selects the made-up user.
func (r *rehearsal) runHook(ctx context.Context, owner, home string, op mailbox.Operation, arg string) (string, error) {
	args := []string{r.Hook(), string(op), arg}
	if owner != "" {
		args = append([]string{"chroot", "--userspec=" + owner, "--groups=", "/"}, args...)
	}

	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.WaitDelay = []string{"HOME=" + home}, time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (r *rehearsal) hookLog() string { return filepath.Join(r.Dir, hook.RehearsalLog) }

// readHookLog returns the errors of the hook in the deliveries.
func (r *rehearsal) readHookLog() string {
	text, _ := os.ReadFile(r.hookLog()) // without it, the error only names no cause
	return string(text)
}
