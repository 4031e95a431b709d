package selftest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"

	"golang.org/x/sys/unix"
)

// This file has the steps of a rehearsal, and turns a failure into one line for the administrator.

// ErrSkipped means that nothing could be tried, and that this is no fault of the settings.
var ErrSkipped = errors.New("self-test skipped")

const (
	attempts    = 3 // a reload or a setup can disturb an attempt
	attemptTime = 2 * time.Minute

	// The made-up server has the block 2 of UIDs, and the hook raises INBOX to the start of that block.
	role      = "2 0\n"
	raisedUID = 2 << 16
)

// Run rehearses on a Dovecot that was set up. An error names the step, the cause and the remedy in one line. It wraps ErrSkipped
// if Dovecot is not running, if the caller is not root, if state_dir is unsafe, or if a single server lists no user.
func Run(ctx context.Context, s doveadm.Server) error {
	for attempt := 1; ; attempt++ {
		err := runOnce(ctx, s)
		hasFailed := err != nil && !errors.Is(err, ErrSkipped)
		if !hasFailed || attempt == attempts {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

// rehearsal is one attempt.
type rehearsal struct {
	*dovecot.Stage
	user madeUpUser

	serviceUID, serviceGID string // of the service lmtp; empty if it runs as root
}

func runOnce(ctx context.Context, s doveadm.Server) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()

	stage, err := dovecot.ReadStage(ctx, s)
	switch {
	case err != nil:
		return fmt.Errorf(`self-test could not read the configuration: %s; run "mailraft dovecot setup"`, findCause(err.Error()))
	case !stage.IsRunning:
		return fmt.Errorf("%w because Dovecot is not running", ErrSkipped)
	case os.Geteuid() != 0:
		return fmt.Errorf("%w because it requires root", ErrSkipped)
	case dovecot.CheckPaths(filepath.Dir(stage.Dir)) != nil: // our files could be swapped for symlinks
		return fmt.Errorf("%w because another account can modify %s", ErrSkipped, filepath.Dir(stage.Dir))
	case unix.Access(stage.Hook(), unix.X_OK) != nil:
		return fmt.Errorf(`self-test could not execute %s; remount its filesystem without noexec and run "mailraft dovecot setup"`,
			stage.Hook())
	}

	r := &rehearsal{Stage: stage}
	if err := r.readServiceIDs(ctx); err != nil {
		return fmt.Errorf("self-test could not start LMTP: %w; create the lmtp service's user", err)
	}

	err = r.chooseUser(ctx)
	switch {
	case errors.Is(err, dovecot.ErrDomainCut) && r.IsPair:
		return err
	case err != nil && !r.IsPair:
		return fmt.Errorf("%w because Dovecot lists no valid users", ErrSkipped)
	case err != nil:
		return fmt.Errorf(`self-test found no users: %s; "doveadm user '*'" must list users that "doveadm user NAME" can look up`,
			findCause(err.Error()))
	}

	cleanUp, err := r.prepare(ctx)
	if err != nil {
		return fmt.Errorf("self-test could not create its mailbox: %w; make %s writable by root", err, filepath.Dir(r.Dir))
	}
	defer cleanUp()
	return r.perform(ctx)
}

// perform delivers the message twice, and judges by the content of the mailbox.
func (r *rehearsal) perform(ctx context.Context) error {
	// A mailbox without folders has no UIDs to raise. This command creates INBOX.
	if _, err := r.runDoveadm(ctx, "mailbox", "status", "-u", r.user.name, "uidnext", "INBOX"); err != nil {
		return r.explain("could not open its mailbox", err.Error())
	}

	if err := r.tryIMAP(ctx); err != nil {
		return err
	}

	log, err := r.deliverTwice(ctx)
	log = r.readHookLog() + log
	if err != nil {
		return r.explain("could not deliver a message", log+"\n"+err.Error())
	}

	out, err := r.runDoveadm(ctx, "-f", "flow", "fetch", "-u", r.user.name, "uid", "mailbox", "INBOX")
	uids := strings.Fields(strings.ReplaceAll(out, "uid=", ""))
	switch {
	case err != nil:
		return r.explain("could not read its message", err.Error())
	case len(uids) != 1:
		return r.explain(fmt.Sprintf("delivered a message twice and found %d copies instead of one", len(uids)), log)
	case !r.IsPair:
		return r.tryLogin(ctx)
	}

	if uid, _ := strconv.Atoi(uids[0]); uid < raisedUID {
		return r.explain("could not bump UIDs", log)
	}

	if marker, _ := r.runHook(ctx, "", r.root(), mailbox.OpMarker, r.user.name); !strings.Contains(marker, "2 done") {
		return r.explain("could not bump UIDs in all folders", log+"\n"+marker)
	}
	return r.tryLogin(ctx)
}

// runDoveadm runs a command for the made-up user. It returns an error only if doveadm fails, and not if it merely logs one.
func (r *rehearsal) runDoveadm(ctx context.Context, args ...string) (string, error) {
	return doveadm.RunProgram(ctx, "doveadm", append(r.listOptions("doveadm"), args...)...)
}

// listOptions returns the command-line options that let a Dovecot program find the test user.
func (r *rehearsal) listOptions(protocol string) []string {
	options := []string{"-c", r.Config, "-o", "auth_socket_path=" + r.socket(), "-o", "stats_writer_socket_path="}

	// A site may name the owner of the mail only for LMTP. Our hook takes that owner from its caller.
	if r.user.fields[protocol]["uid"] == "" {
		forLMTP := r.user.fields["lmtp"]
		uid, gid := cmp.Or(forLMTP["uid"], r.MailUID, r.serviceUID), cmp.Or(forLMTP["gid"], r.MailGID, r.serviceGID)
		options = append(options, "-o", "mail_uid="+uid, "-o", "mail_gid="+gid)
	}
	return options
}

// explain returns the error for a step, with the cause that the messages of Dovecot and of our hook show.
func (r *rehearsal) explain(failure, messages string) error {
	messages = debugLine.ReplaceAllString(messages, "")
	if !errorLine.MatchString(messages) {
		return fmt.Errorf("self-test %s because mailraft's Sieve script failed or did not run first; "+
			`remove any Sieve and mail_plugins fields from the userdb and run "mailraft dovecot setup"`, failure)
	}
	return fmt.Errorf("self-test %s: %s; fix this for system user %s, which owns the mail",
		failure, findCause(messages), r.user.owner)
}

// debugLine matches the lines that a site with debugging adds. Many of them look like errors, such as a script that is "not found".
var debugLine = regexp.MustCompile(`(?m)^.*\bDebug: .*\n?`)

// errorLine matches an error of Dovecot, of our hook, or of a step in this package. Its group leaves out Dovecot's prefixes.
var errorLine = regexp.MustCompile(`(?m)^(?:.*(?:Error|Fatal|Panic)|mailraft-hook): (.+)|` +
	`^(.*(?:Permission denied|not found|LMTP replied).*)`)

// findCause returns the first error among messages. If it is long, its middle is left out, because the end has the reason.
func findCause(messages string) string {
	cause, _, _ := strings.Cut(messages, "\n")
	if match := errorLine.FindStringSubmatch(messages); match != nil {
		cause = match[1] + match[2]
	}
	cause, _, _ = strings.Cut(cause, " userdb lookup: Internal error") // Dovecot 2.4 adds this after the reason

	const start, end = 40, 110
	if letters := []rune(cause); len(letters) > start+end {
		return string(letters[:start]) + "…" + string(letters[len(letters)-end:])
	}
	return cause
}

// lock waits until no other rehearsal runs. The lock ends when the file is closed, or when the process dies.
func (r *rehearsal) lock(ctx context.Context) (*os.File, error) {
	file, err := os.OpenFile(r.LockFile, os.O_CREATE|os.O_RDONLY, 0o600) // each user who can read a file can also lock it
	if err != nil {
		return nil, err
	}

	for {
		err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return file, nil
		}
		if err != syscall.EWOULDBLOCK || ctx.Err() != nil {
			file.Close()
			return nil, fmt.Errorf("lock %s: %w", file.Name(), err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
