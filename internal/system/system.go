// Package system is the test seam between mailbox server setup and the
// operating system. Setup code accesses files, programs, users and ports
// through this package, so that tests can run it without root against a
// recorded host (see mailhost/hosttest).
package system

import (
	"context"
	"net"
	"os"
	"os/exec"
	"os/user"
	"time"
)

// These variables are only overridden by tests.
var (
	Root string // directory that acts as "/"; empty on a real host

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

// Path maps an absolute host path to its location under Root. Use the result
// only to access the file. Settings and messages should use the original path.
func Path(name string) string { return Root + name }

// ReadFile is like os.ReadFile, but resolves name under Root.
func ReadFile(name string) ([]byte, error) { return os.ReadFile(Path(name)) }

// Stat is like os.Stat, but resolves name under Root.
func Stat(name string) (os.FileInfo, error) { return os.Stat(Path(name)) }

// RemoveAll is like os.RemoveAll, but resolves name under Root.
func RemoveAll(name string) error { return os.RemoveAll(Path(name)) }

// Dial opens a TCP connection to addr using DialWith.
func Dial(ctx context.Context, addr string, timeout time.Duration) (net.Conn, error) {
	return DialWith(&net.Dialer{Timeout: timeout}, ctx, "tcp", addr)
}

// CheckPortFree returns an error if the TCP address addr isn't available to listen on.
func CheckPortFree(addr string) error {
	l, err := Listen("tcp", addr)
	if err != nil {
		return err
	}
	return l.Close()
}
