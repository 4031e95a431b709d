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

// Users decide how much doveadm prints, and the synchronization holds that in memory on both servers. So each of its two ends is a
// child process. If the unit reaches its memory limit, the kernel ends such a child, and the watchdog goes on.

const (
	restartDelay = 5 * time.Second
	// stopTimeout lets a child end its doveadm, which then removes its lock files.
	stopTimeout = 10 * time.Second
	// childOOMScore makes the kernel choose a child before this process; see oom_score_adj in proc(5).
	childOOMScore = "200"
)

// superviseSync keeps the synchronization running until ctx ends.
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

// runFarEnd runs the commands that the driver sends over a channel of the link.
func (o Options) runFarEnd(ctx context.Context, channel io.ReadWriteCloser, from string) {
	defer channel.Close()
	if err := o.runSync(ctx, channel, "--peer", "-"); err != nil && ctx.Err() == nil {
		o.Logger.Warn("cannot run commands for the other server", "address", from, "error", err)
	}
}

// serveControl answers the commands for mailboxes that the administrator types on the other server.
func (o Options) serveControl(ctx context.Context, channel io.ReadWriteCloser, from string) {
	defer channel.Close()
	control, err := scheduler.OpenControl(ctx, o.Dovecot)
	if err != nil {
		o.Logger.Warn("cannot respond to the other server", "address", from, "error", err)
		return
	}
	control.ServePeer(ctx, channel, from)
}

// runSync runs "mailraft dovecot sync" until it ends, or ctx does. stdio may be nil.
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

	// With cmd.Stdin, Wait would not return for a dead child until the driver sends more.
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
