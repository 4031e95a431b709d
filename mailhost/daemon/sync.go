package daemon

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/replication/scheduler"
)

// This file runs mailbox replication in child processes: the replication
// service on one server, and the helper that executes its commands on the
// other. Both are modes of "mailraft dovecot sync".
//
// They're separate processes because they hold doveadm's output in memory, and
// users control how large that gets. If the systemd unit reaches its memory
// limit, the kernel kills a child, while this process and its health checks
// keep running.

const (
	restartDelay = 5 * time.Second
	// stopTimeout gives a child time to stop its doveadm processes cleanly, so
	// that they remove their lock files.
	stopTimeout = 10 * time.Second
	// childOOMScore makes the OOM killer prefer a child to this process. See
	// oom_score_adj in proc(5).
	childOOMScore = "200"
)

// superviseSync runs the replication service, restarting it whenever it exits,
// until ctx is done.
func (o Options) superviseSync(ctx context.Context, s hostconfig.Sync) {
	for ctx.Err() == nil {
		err := o.runSync(ctx, nil, "--peer", s.Peer, "--database", s.Database, "--copy", s.Copy, "--peer-copy", s.PeerCopy,
			"--addr", strings.Join(s.Members, ","), "--identity", s.IdentityDir)
		if ctx.Err() == nil {
			o.Logger.Warn("replication service exited, will restart", "error", err)
		}
		await.Sleep(ctx, restartDelay)
	}
}

// serveRemoteCommands starts a child to execute the commands that the other
// server's replication service sends over channel. from is that server's IP
// address. The flag "--peer -" makes the child read the commands from stdin.
// See package remote.
func (o Options) serveRemoteCommands(ctx context.Context, channel io.ReadWriteCloser, from string) {
	defer channel.Close()
	if err := o.runSync(ctx, channel, "--peer", "-"); err != nil && ctx.Err() == nil {
		o.Logger.Warn("cannot run commands for the other server", "address", from, "error", err)
	}
}

// serveControl handles mailbox administration commands that an admin entered on
// the other server, which forwards them over channel.
func (o Options) serveControl(ctx context.Context, channel io.ReadWriteCloser, from string) {
	defer channel.Close()
	control, err := scheduler.OpenControl(ctx, o.Dovecot)
	if err != nil {
		o.Logger.Warn("cannot respond to the other server", "address", from, "error", err)
		return
	}
	control.ServePeer(ctx, channel, from)
}

// runSync runs "mailraft dovecot sync" until it exits or ctx is done. If stdio
// is non-nil, it's connected to the child's stdin and stdout.
func (o Options) runSync(ctx context.Context, stdio io.ReadWriter, flags ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if o.Dovecot.Config != "" {
		flags = append(flags, "--dovecot-config", o.Dovecot.Config)
	}
	cmd := exec.CommandContext(ctx, self, append([]string{"dovecot", "sync"}, flags...)...)
	cmd.Stdout, cmd.Stderr = stdio, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = stopTimeout

	// Copy the input ourselves. If we set cmd.Stdin, Wait would block after the
	// child died until the other server sent more data.
	if stdio != nil {
		input, err := cmd.StdinPipe()
		if err != nil {
			return err
		}
		go func() {
			_, _ = io.Copy(input, stdio) // either side may hang up
			input.Close()
		}()
	}

	if err := cmd.Start(); err != nil {
		return err
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte(childOOMScore), 0) // best effort
	return cmd.Wait()
}
