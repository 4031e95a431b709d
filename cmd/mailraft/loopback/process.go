package loopback

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"mailraft/internal/platform"
)

// process is the child process of a member or a front end. Tests use it to stop, freeze or kill a server, and to start
// the server again.
type process struct {
	name string
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended
}

// start starts a command unless the process is running.
func (p *process) start(name, logFile string, words ...string) error {
	if p.Running() {
		return nil
	}

	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	defer log.Close()

	cmd := exec.Command(words[0], words[1:]...)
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

// Running reports whether the process is running.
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

// Done returns a channel that is closed when the process of the last start has ended.
func (p *process) Done() <-chan struct{} { return p.done }

// Signal sends a signal. After SIGKILL it waits until the process has ended.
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

// stopTime limits how long a process may take to stop.
const stopTime = 45 * time.Second

// Stop stops the process, and kills it after stopTime.
func (p *process) Stop() {
	if !p.Running() {
		return
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(stopTime):
		_ = p.cmd.Process.Kill()
		<-p.done
	}
}
