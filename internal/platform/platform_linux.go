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

// BootClock is a monotonic clock that keeps running while the host is suspended.
const BootClock = unix.CLOCK_BOOTTIME

// ErrBadInode is the error a file system returns for a corrupt inode.
const ErrBadInode = syscall.EUCLEAN

// Ioctl requests for getting and setting terminal attributes.
const (
	GetTermios         = unix.TCGETS
	SetTermios         = unix.TCSETS
	FlushAndSetTermios = unix.TCSETSF
)

// ChangeTime returns a file's inode change time (ctime).
func ChangeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

// TotalMemory returns the machine's physical memory, in bytes.
func TotalMemory() (uint64, error) {
	var s unix.Sysinfo_t
	err := unix.Sysinfo(&s)
	return uint64(s.Totalram) * uint64(s.Unit), err
}

// EraseRange punches a hole of length bytes in f, starting at offset. The
// file's size doesn't change.
func EraseRange(f *os.File, offset, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

// AdviseRandomAccess disables readahead for a file, on a best-effort basis.
func AdviseRandomAccess(fd uintptr) { _ = unix.Fadvise(int(fd), 0, 0, unix.FADV_RANDOM) }

// Acknowledge sends a TCP connection's delayed ACK now, on a best-effort basis.
func Acknowledge(conn syscall.Conn) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) })
	}
}

// StartServer starts cmd in its own process group, so that Ctrl-C doesn't reach
// it directly. The server receives SIGTERM if this process dies.
func StartServer(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	return startWithTimerSlack(cmd)
}

// startWithTimerSlack starts cmd with the same timer slack as TimerSlackNSec=
// in the systemd unit. Timer slack is how long the kernel may delay a timer in
// order to combine wakeups. Without it, a mailraft server under load uses about
// 10% more CPU, because the Go runtime wakes up every 20 µs while files are
// being synced.
func startWithTimerSlack(cmd *exec.Cmd) error {
	const slack = 2 * time.Millisecond
	runtime.LockOSThread() // timer slack is per thread, and is inherited by the child
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0)
	defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0 restores the default
	return cmd.Start()
}

// ReadPortRange returns the ephemeral port range as two whitespace-separated
// numbers. Each network namespace has its own range; see ip(7).
func ReadPortRange() ([]byte, error) { return os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range") }

// ReservePort claims a port until the process exits, and returns false if it's
// already reserved. The reservation is advisory: it only excludes other callers
// of ReservePort, and the port stays free to listen on.
//
// The reservation is an abstract Unix socket, which the kernel cleans up on
// exit and which is scoped to the same network namespace as the port.
func ReservePort(port int) (bool, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	err = unix.Bind(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("@mailraft-port-%d", port)})
	if err == nil {
		return true, nil // leave the socket open to hold the reservation
	}
	_ = unix.Close(fd) // unused, so the error doesn't matter
	if errors.Is(err, unix.EADDRINUSE) {
		return false, nil
	}
	return false, err
}

// ReadPeerIDs returns the effective UID and GID that a Unix socket's peer had
// when it connected.
func ReadPeerIDs(socket *os.File) (uid, gid int, err error) {
	peer, err := unix.GetsockoptUcred(int(socket.Fd()), unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, 0, err
	}
	return int(peer.Uid), int(peer.Gid), nil
}

// AwaitHangUp blocks until the peer of the socket fd has stopped sending, even
// if there's unread data. It returns false if fd can't be polled.
func AwaitHangUp(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
	for {
		if _, err := unix.Poll(fds, -1 /* no timeout */); err != unix.EINTR {
			return err == nil && fds[0].Revents&unix.POLLRDHUP != 0
		}
	}
}
