package loopback

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"mailraft/internal/platform"
)

// process manages a member's or frontend's child process, which tests can stop,
// freeze, kill and restart.
type process struct {
	name string
	cmd  *exec.Cmd
	done chan struct{} // closed when the process exits
}

// start runs the command line argv in the background, appending its output to
// logFile. It does nothing if the process is already running.
func (p *process) start(name, logFile string, argv ...string) error {
	if p.Running() {
		return nil
	}

	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	defer log.Close()

	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := platform.StartServer(cmd); err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}

	done := make(chan struct{})
	*p = process{name: name, cmd: cmd, done: done}
	go func() {
		_ = cmd.Wait()
		close(done)
	}()
	return nil
}

// PID returns the process ID, or 0 if the process is not running.
func (p *process) PID() int {
	if !p.Running() {
		return 0
	}
	return p.cmd.Process.Pid
}

// Running reports whether the process has been started and hasn't exited.
func (p *process) Running() bool {
	if p.cmd == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Done returns a channel that is closed when the most recently started process
// exits. It returns nil before the first start.
func (p *process) Done() <-chan struct{} { return p.done }

// Signal sends s to the process, and fails if it isn't running. For SIGKILL, it
// also waits for the process to exit.
func (p *process) Signal(s syscall.Signal) error {
	if !p.Running() {
		return fmt.Errorf("%s is not running", p.name)
	}
	if err := p.cmd.Process.Signal(s); err != nil {
		return fmt.Errorf("signal %s: %w", p.name, err)
	}
	if s == syscall.SIGKILL {
		<-p.done
	}
	return nil
}

// stopTimeout is the grace period between SIGTERM and SIGKILL.
const stopTimeout = 45 * time.Second

// Stop sends SIGTERM and waits for the process to exit, killing it if that
// takes longer than stopTimeout.
func (p *process) Stop() {
	if !p.Running() {
		return
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(stopTimeout):
		_ = p.cmd.Process.Kill()
		<-p.done
	}
}
