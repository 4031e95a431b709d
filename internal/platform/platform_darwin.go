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

// BootClock is the steady clock that also runs while the host is asleep.
const BootClock = unix.CLOCK_MONOTONIC

// ErrBadInode is the error with which a file system reports an invalid inode. macOS has no special one.
const ErrBadInode = syscall.EIO

// The requests that read and change the settings of a terminal.
const (
	GetTermios         = unix.TIOCGETA
	SetTermios         = unix.TIOCSETA
	FlushAndSetTermios = unix.TIOCSETAF
)

// ChangeTime returns when the inode of a file was last changed.
func ChangeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctimespec.Unix())
}

// TotalMemory returns the memory of the machine in bytes.
func TotalMemory() (uint64, error) { return unix.SysctlUint64("hw.memsize") }

// EraseRange overwrites a part of a file with zeros.
func EraseRange(f *os.File, offset, length int64) error {
	_, err := f.WriteAt(make([]byte, length), offset)
	return err
}

// AdviseRandomAccess does nothing, because it only tunes the page cache of Linux.
func AdviseRandomAccess(uintptr) {}

// StartServer starts a server in its own process group, so that Ctrl-C does not reach it directly. The server keeps
// running if this process is killed, because macOS has no signal for the death of a parent.
func StartServer(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return cmd.Start()
}

// ReadPortRange returns the lowest and the highest port that the system picks by default, as two numbers.
func ReadPortRange() ([]byte, error) { return []byte("49152 65535"), nil }

// reservations keeps the garbage collector from closing the sockets of ReservePort.
var reservations sync.Map

// ReservePort reserves a TCP port for this process, and returns false if it is reserved already. The reservation is the
// UDP port with the same number.
func ReservePort(port int) (bool, error) {
	socket, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", port))
	if errors.Is(err, syscall.EADDRINUSE) {
		return false, nil
	}
	reservations.Store(port, socket)
	return err == nil, err
}

// ReadPeerIDs returns the effective uid and gid with which the other end of a Unix socket has connected.
func ReadPeerIDs(socket *os.File) (uid, gid int, err error) {
	peer, err := unix.GetsockoptXucred(int(socket.Fd()), unix.SOL_LOCAL, unix.LOCAL_PEERCRED)
	if err != nil {
		return 0, 0, err
	}
	return int(peer.Uid), int(peer.Groups[0]), nil
}
