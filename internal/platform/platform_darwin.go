package platform

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// BootClock is a monotonic clock that keeps running while the host is asleep.
const BootClock = unix.CLOCK_MONOTONIC

// ErrBadInode is the error a file system returns for a corrupt inode. macOS has
// no dedicated errno for this.
const ErrBadInode = syscall.EIO

// Ioctl requests for getting and setting terminal attributes.
const (
	GetTermios         = unix.TIOCGETA
	SetTermios         = unix.TIOCSETA
	FlushAndSetTermios = unix.TIOCSETAF
)

// ChangeTime returns a file's inode change time (ctime).
func ChangeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctimespec.Unix())
}

// TotalMemory returns the machine's physical memory, in bytes.
func TotalMemory() (uint64, error) { return unix.SysctlUint64("hw.memsize") }

// EraseRange overwrites length bytes of f with zeros, starting at offset.
func EraseRange(f *os.File, offset, length int64) error {
	_, err := f.WriteAt(make([]byte, length), offset)
	return err
}

// AdviseRandomAccess is a no-op on macOS. On Linux, it disables readahead.
func AdviseRandomAccess(uintptr) {}

// Acknowledge is a no-op on macOS. On Linux, it sends a delayed ACK now.
func Acknowledge(syscall.Conn) {}

// StartServer starts cmd in its own process group, so that Ctrl-C doesn't reach
// it directly. macOS has no parent-death signal, so the server keeps running if
// this process is killed.
func StartServer(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return cmd.Start()
}

// ReadPortRange returns the default ephemeral port range as two space-separated
// numbers.
func ReadPortRange() ([]byte, error) { return []byte("49152 65535"), nil }

// reservations holds ReservePort's sockets so that the garbage collector
// doesn't close them.
var reservations sync.Map

// ReservePort claims a TCP port until the process exits, by binding the UDP
// port with the same number. The reservation is advisory: it only excludes
// other callers of ReservePort, and the TCP port stays free to listen on. It
// returns false if the port is already reserved.
func ReservePort(port int) (bool, error) {
	socket, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", port))
	if errors.Is(err, syscall.EADDRINUSE) {
		return false, nil
	}
	reservations.Store(port, socket)
	return err == nil, err
}

// ReadPeerIDs returns the effective UID and GID that a Unix socket's peer had
// when it connected.
func ReadPeerIDs(socket *os.File) (uid, gid int, err error) {
	peer, err := unix.GetsockoptXucred(int(socket.Fd()), unix.SOL_LOCAL, unix.LOCAL_PEERCRED)
	if err != nil {
		return 0, 0, err
	}
	return int(peer.Uid), int(peer.Groups[0]), nil
}

// AwaitHangUp returns false, because poll on macOS can't distinguish a hangup
// from unread data.
func AwaitHangUp(int) bool { return false }
