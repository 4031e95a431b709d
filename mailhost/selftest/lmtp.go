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

// The running LMTP service asks the site's user database, which must not know the made-up user. So this file starts the same
// program with the same rights, and talks to it by its standard input and output.

// deliverTwice delivers a message, and repeats it as a failover does. It returns the log of that program.
func (r *rehearsal) deliverTwice(ctx context.Context) (log string, err error) {
	cmd := exec.CommandContext(ctx, r.Program, "-k", "-c", r.Config) // -k keeps the environment
	noLimit := "lmtp_user_concurrency_limit=unlimited"               // a limit would need the running Dovecot
	if r.Version == "2.3" {
		noLimit = "lmtp_user_concurrency_limit=0"
	}
	settings := []string{
		"auth_socket_path=" + r.socket(), "stats_writer_socket_path=", "lmtp_proxy=no", "lmtp_rawlog_dir=", noLimit,
		"lmtp_save_to_detail_mailbox=no", // the hyphen in the user's name may be a delimiter
	}
	for _, setting := range settings {
		cmd.Args = append(cmd.Args, "-o", setting)
	}

	// Start the program with the rights of the service.
	var messages strings.Builder
	cmd.Env = r.listRights()
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = r.Dir, &messages, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}                                 // keeps root's terminal from LMTP
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // also ends its children
	input, errInput := cmd.StdinPipe()
	output, errOutput := cmd.StdoutPipe()
	if err := cmp.Or(errInput, errOutput, cmd.Start()); err != nil {
		return "", err
	}

	// Send the commands, up to the first failure.
	replies := textproto.NewReader(bufio.NewReader(output))
	_, _, err = replies.ReadResponse(220)
	for _, command := range r.listCommands() {
		if err != nil {
			break
		}
		fmt.Fprintf(input, "%s\r\n", command) // the reply shows a failure

		var code int
		var text string
		const anyCode = 0
		if code, text, err = replies.ReadResponse(anyCode); code >= 400 {
			err = fmt.Errorf("%d %s", code, text)
		}
	}

	input.Close()
	_ = cmd.Wait() // the replies and the mailbox show the result
	if err != nil {
		err = fmt.Errorf("LMTP replied %w", err)
	}
	return messages.String(), err
}

// listCommands returns the client's part of the session. Its sender is empty, so that Dovecot sends no reply or rejection.
func (r *rehearsal) listCommands() []string {
	commands := []string{"LHLO localhost"}
	stamp := mail.Stamp{ID: mail.NewID(mail.At(time.Now()), 1, 1), Activation: 1}
	for _, stamp.Repeated = range []bool{false, true} {
		message := string(stamp.Field()) + "Subject: Self-test\r\n\r\nThis message will be deleted immediately.\r\n."
		commands = append(commands, "MAIL FROM:<>", "RCPT TO:<"+r.user.name+">", "DATA", message)
	}
	return append(commands, "QUIT")
}

// listRights returns the environment by which Dovecot's master process would give the service lmtp its user and its groups.
func (r *rehearsal) listRights() []string {
	env := []string{"PATH=/usr/bin:/bin", "RESTRICT_SETEXTRAGROUPS=" + strings.Join(r.ExtraGroups, ",")}
	if r.User == "" {
		return env
	}
	return append(env, "RESTRICT_USER="+r.User, "RESTRICT_SETUID="+r.serviceUID, "RESTRICT_SETGID="+r.serviceGID)
}

// readServiceIDs finds the numbers of the user and the group of the service lmtp, unless it runs as root.
func (r *rehearsal) readServiceIDs(ctx context.Context) error {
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
