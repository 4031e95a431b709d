package platform

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// BootClock is the steady clock that also runs while the host is suspended.
const BootClock = unix.CLOCK_BOOTTIME

// ErrBadInode is the error with which a file system reports an invalid inode.
const ErrBadInode = syscall.EUCLEAN

// The requests that read and change the settings of a terminal.
const (
	GetTermios         = unix.TCGETS
	SetTermios         = unix.TCSETS
	FlushAndSetTermios = unix.TCSETSF
)

// ChangeTime returns when the inode of a file was last changed.
func ChangeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

// TotalMemory returns the memory of the machine in bytes.
func TotalMemory() (uint64, error) {
	var s unix.Sysinfo_t
	err := unix.Sysinfo(&s)
	return uint64(s.Totalram) * uint64(s.Unit), err
}

// EraseRange replaces a part of a file by a hole.
func EraseRange(f *os.File, offset, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

// AdviseRandomAccess turns read-ahead off for a file. It is best effort.
func AdviseRandomAccess(fd uintptr) { _ = unix.Fadvise(int(fd), 0, 0, unix.FADV_RANDOM) }

// StartServer starts a server in its own process group, so that Ctrl-C does not reach it directly. The server gets
// SIGTERM if this process is killed.
func StartServer(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	return startWithTimerSlack(cmd)
}

// startWithTimerSlack starts a command with the timer slack that
// TimerSlackNSec= sets in the systemd unit. Without it, a member under load uses
// about a tenth more processor time, because Go's runtime wakes up every 20 µs
// while files are synced.
func startWithTimerSlack(cmd *exec.Cmd) error {
	const slack = 2 * time.Millisecond
	runtime.LockOSThread() // the slack belongs to the thread, and the child inherits it
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0)
	defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0 is the default
	return cmd.Start()
}

// ReadPortRange returns the lowest and the highest port that the system picks itself, as two numbers. Each network
// namespace has its own range; see ip(7).
func ReadPortRange() ([]byte, error) { return os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range") }

// ReservePort reserves a port for this process, and returns false if another process has
// reserved it. The reservation is an abstract Unix socket, because the system removes
// it when the process ends, and it is valid in the same network namespace as the port.
func ReservePort(port int) (bool, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	err = unix.Bind(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("@mailraft-port-%d", port)})
	if err == nil {
		return true, nil // the socket stays open, because it is the reservation
	}
	_ = unix.Close(fd) // it was never used
	if errors.Is(err, unix.EADDRINUSE) {
		return false, nil
	}
	return false, err
}

// ReadPeerIDs returns the effective uid and gid with which the other end of a Unix socket has connected.
func ReadPeerIDs(socket *os.File) (uid, gid int, err error) {
	peer, err := unix.GetsockoptUcred(int(socket.Fd()), unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, 0, err
	}
	return int(peer.Uid), int(peer.Gid), nil
}
