package selftest

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net/textproto"
	"os/exec"
	"os/user"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
)

// The running LMTP service uses the site's userdb, which must not contain the
// test user. So we start our own lmtp process with the same privileges, and
// talk to it over stdin and stdout.

// deliverTwice delivers a message, then delivers it again as a resubmission
// after a failover would. It returns the lmtp process's log output.
func (r *testRun) deliverTwice(ctx context.Context) (log string, err error) {
	cmd := exec.CommandContext(ctx, r.LMTPProgram, "-k", "-c", r.Config) // -k keeps the environment
	noLimit := "lmtp_user_concurrency_limit=unlimited"                   // enforcing a limit requires the running Dovecot
	if r.Version == "2.3" {
		noLimit = "lmtp_user_concurrency_limit=0"
	}
	// Use our own userdb socket, and turn off statistics, proxying and raw logs.
	settings := []string{
		"auth_socket_path=" + r.userdbSocket(), "stats_writer_socket_path=", "lmtp_proxy=no", "lmtp_rawlog_dir=", noLimit,
		"lmtp_save_to_detail_mailbox=no", // the hyphen in the username might be a recipient delimiter
	}
	for _, setting := range settings {
		cmd.Args = append(cmd.Args, "-o", setting)
	}

	// lmtp sets its own user and groups from the environment, as the real service does.
	var stderr strings.Builder
	cmd.Env = r.serviceEnv()
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = r.Dir, &stderr, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}                                 // detach from root's terminal
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // kill the whole process group
	input, errInput := cmd.StdinPipe()
	output, errOutput := cmd.StdoutPipe()
	if err := cmp.Or(errInput, errOutput, cmd.Start()); err != nil {
		return "", err
	}

	replies := textproto.NewReader(bufio.NewReader(output))
	_, _, err = replies.ReadResponse(220)
	for _, command := range r.lmtpCommands() {
		if err != nil {
			break
		}
		fmt.Fprintf(input, "%s\r\n", command) // a write error shows up as a missing reply

		var code int
		var text string
		const anyCode = 0
		if code, text, err = replies.ReadResponse(anyCode); code >= 400 {
			err = fmt.Errorf("%d %s", code, text)
		}
	}

	input.Close()
	_ = cmd.Wait() // only the replies and the mailbox contents matter
	if err != nil {
		err = fmt.Errorf("LMTP replied %w", err)
	}
	return stderr.String(), err
}

// lmtpCommands returns the client's side of the LMTP session, which sends the
// same message twice. Both copies have the same ID in their stamp, and the
// second is flagged as Repeated, so the hook should find the first in the
// mailbox and have the second discarded. The session uses the null sender so
// that Dovecot won't send an auto-reply or rejection.
func (r *testRun) lmtpCommands() []string {
	commands := []string{"LHLO localhost"}
	stamp := mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 1 /* index */, 1 /* n */), Activation: 1}
	for _, stamp.Repeated = range []bool{false, true} {
		message := string(stamp.Field()) + "Subject: Self-test\r\n\r\nThis message will be deleted immediately.\r\n."
		commands = append(commands, "MAIL FROM:<>", "RCPT TO:<"+r.fakeUser.name+">", "DATA", message)
	}
	return append(commands, "QUIT")
}

// serviceEnv returns the environment that Dovecot's master process would use to
// set the lmtp service's user and groups.
func (r *testRun) serviceEnv() []string {
	env := []string{"PATH=/usr/bin:/bin", "RESTRICT_SETEXTRAGROUPS=" + strings.Join(r.ExtraGroups, ",")}
	if r.User == "" {
		return env
	}
	return append(env, "RESTRICT_USER="+r.User, "RESTRICT_SETUID="+r.serviceUID, "RESTRICT_SETGID="+r.serviceGID)
}

// readServiceIDs looks up the lmtp service's numeric UID and GID. If r.Group is
// empty or unknown, it uses the user's primary group. It does nothing if the
// service runs as root.
func (r *testRun) readServiceIDs(ctx context.Context) error {
	if r.User == "" {
		return nil
	}

	uid, errUser := doveadm.RunProgram(ctx, "id", "-u", "--", r.User)
	gid, errGroup := doveadm.RunProgram(ctx, "id", "-g", "--", r.User)
	if group, err := user.LookupGroup(r.Group); err == nil {
		gid = group.Gid
	}
	r.serviceUID, r.serviceGID = strings.TrimSpace(uid), strings.TrimSpace(gid)
	return cmp.Or(errUser, errGroup)
}
