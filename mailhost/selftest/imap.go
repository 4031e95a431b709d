package selftest

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"mailraft/mailhost/dovecot"
)

// tryIMAP runs a preauthenticated IMAP session that opens the test mailbox.
//
// Dovecot loads every configured plugin before it looks up the user, so one that
// is missing or incompatible fails here just as it would for a real client. The
// test user's own mail_plugins field then keeps plugins such as last_login from
// acting on the session. Running the binary directly needs no password and
// bypasses the post-login scripts.
func (r *testRun) tryIMAP(ctx context.Context) error {
	if r.IMAPProgram == "" { // IMAP is disabled
		return nil
	}

	// Turn off the session transcript (rawlog), and set the service's extra
	// groups through the environment, as Dovecot's master process would.
	args := append(r.dovecotOptions("imap"), "-o", "rawlog_dir=", "-k", "-u", r.fakeUser.name) // -k keeps the environment
	cmd := exec.CommandContext(ctx, r.IMAPProgram, args...)
	cmd.Env = []string{"PATH=/usr/bin:/bin", "RESTRICT_SETEXTRAGROUPS=" + strings.Join(r.IMAPGroups, ",")}
	cmd.Dir, cmd.WaitDelay = r.Dir, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // detach from root's terminal

	// Keep stdin open until the process exits, or it may take EOF for a disconnect.
	input, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	fmt.Fprint(input, "a EXAMINE INBOX\r\nb LOGOUT\r\n")

	out, err := cmd.CombinedOutput()
	switch {
	case strings.Contains(string(out), "\na OK "):
		return nil
	case ctx.Err() != nil: // an overloaded server isn't a broken one
		return fmt.Errorf("self-test timed out waiting for IMAP: %w", ctx.Err())
	}

	// extractCause reports the first error in the log, so append one of our own
	// in case Dovecot logged none.
	log := debugLine.ReplaceAllString(string(out), "") + fmt.Sprintf("\nError: INBOX was not opened (%s)", cmd.ProcessState)
	if cmd.ProcessState == nil {
		log = err.Error()
	}
	return fmt.Errorf("%w: %s; check mail_plugins and the other IMAP settings", dovecot.ErrIMAPBroken, extractCause(log))
}
