// Package system is the seam between the setup of a mailbox server and its operating system. The setup reaches files, programs,
// users and ports through it, so that tests can run the setup without root, on a recorded host (mailhost/hosttest).
package system

import (
	"context"
	"net"
	"os"
	"os/exec"
	"os/user"
	"time"
)

// Only tests change these variables.
var (
	Root string // the directory that stands for "/"; empty on a real host

	Run        = (*exec.Cmd).Run
	LookPath   = exec.LookPath
	Executable = os.Executable

	Geteuid      = os.Geteuid
	LookupUser   = user.Lookup
	LookupUserID = user.LookupId
	LookupGroup  = user.LookupGroup

	InterfaceAddrs = net.InterfaceAddrs
	Listen         = net.Listen
	DialWith       = (*net.Dialer).DialContext
)

// Path returns the name under which this process finds a file of the host. Settings and messages use the plain name.
func Path(name string) string { return Root + name }

// ReadFile is os.ReadFile for a file of the host.
func ReadFile(name string) ([]byte, error) { return os.ReadFile(Path(name)) }

// Stat is os.Stat for a file of the host.
func Stat(name string) (os.FileInfo, error) { return os.Stat(Path(name)) }

// RemoveAll is os.RemoveAll for a file of the host.
func RemoveAll(name string) error { return os.RemoveAll(Path(name)) }

// Dial opens a TCP connection.
func Dial(ctx context.Context, addr string, timeout time.Duration) (net.Conn, error) {
	return DialWith(&net.Dialer{Timeout: timeout}, ctx, "tcp", addr)
}

// CheckPortFree returns an error if a program cannot listen on a TCP address.
func CheckPortFree(addr string) error {
	l, err := Listen("tcp", addr)
	if err != nil {
		return err
	}
	return l.Close()
}
