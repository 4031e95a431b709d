// Package hosttest provides a fake mailbox server, so that golden tests can run
// without root, Dovecot or Postfix.
//
// [New] returns a [Host] whose files live in a temporary directory and whose
// commands replay, in any order, output recorded on real installations
// ("sites"). [Host.InstallPackage] adds a stub [Member], and [CompareSites]
// runs a scenario against every recording. Use testdata/record.sh to update the
// recordings.
//
// The fake Dovecot never reads the configuration we generate. These tests show
// how a code change affects each site, but only the tests in lab show that the
// result works. A Host replaces global variables in package system, so tests
// that use one can't run in parallel.
package hosttest

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"mailraft/internal/system"
)

// The IP address and main Dovecot configuration file of every Host.
const (
	Addr          = "192.0.2.11"
	DovecotConfig = "/etc/dovecot/dovecot.conf"
)

// Host is a fake server running Dovecot and Postfix.
type Host struct {
	// Outputs maps a command line to its output. A command that the Host
	// neither finds here nor knows how to fake fails the test. To make the
	// command fail, end the output with a line such as "exit status 1".
	Outputs map[string]string
	// Changes logs the state-changing commands that have run, which all
	// succeed. A command with an entry in Outputs is replayed instead and isn't
	// logged.
	Changes []string

	// Programs to report as not installed, and ports to report as in use.
	MissingPrograms, BusyPorts []string

	t *testing.T
}

// New returns a Host that replays the named site's recording, and redirects
// package system to it for the rest of the test.
func New(t *testing.T, site string) *Host {
	h := &Host{t: t, Outputs: readRecording(t, site)}

	// Prefer tmpfs, because setup fsyncs every file. We can't use t.TempDir,
	// since its path is too long for Unix sockets.
	root, err := os.MkdirTemp("/dev/shm", "host")
	if err != nil {
		root, err = os.MkdirTemp("", "host")
	}
	h.Must(err)
	t.Cleanup(func() { os.RemoveAll(root) })

	replace(t, &system.Root, root)
	replace(t, &system.Run, h.run)
	replace(t, &system.LookPath, h.lookPath)
	replace(t, &system.Executable, func() (string, error) { return "/usr/bin/mailraft", nil })
	replace(t, &system.Geteuid, func() int { return 0 })
	replace(t, &system.LookupUser, h.lookupUser)
	replace(t, &system.LookupUserID, h.lookupUser)
	replace(t, &system.LookupGroup, func(name string) (*user.Group, error) { return &user.Group{Name: name}, nil })
	replace(t, &system.InterfaceAddrs, func() ([]net.Addr, error) { return []net.Addr{&net.IPAddr{IP: net.ParseIP(Addr)}}, nil })
	replace(t, &system.Listen, h.listen)
	replace(t, &system.DialWith, dial)

	// Create the files that setup expects on a host running systemd and Dovecot.
	h.WriteFile(DovecotConfig, "!include_try local.conf\n")
	baseDir := strings.TrimSpace(h.Outputs["doveconf -hPx base_dir"])
	for _, name := range []string{"/usr/bin/mailraft-hook", "/usr/lib/dovecot/lmtp", "/run/systemd/system", baseDir + "/master.pid"} {
		h.WriteFile(name, "#!stand-in\n")
	}
	h.WriteFile("/usr/lib/dovecot/imap", "\x00IMAP4rev1 IDLE CONDSTORE QRESYNC MOVE\x00") // setup looks for the capabilities
	return h
}

func replace[T any](t *testing.T, variable *T, value T) {
	old := *variable
	*variable = value
	t.Cleanup(func() { *variable = old })
}

// Must fails the test immediately if err is not nil.
func (h *Host) Must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// WriteFile writes a world-readable file on the host, creating parent
// directories as needed.
func (h *Host) WriteFile(name, text string) {
	path := system.Path(name)
	h.Must(errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644), os.Chmod(path, 0o644)))
}

func (h *Host) lookPath(name string) (string, error) {
	if slices.Contains(h.MissingPrograms, name) {
		return "", &exec.Error{Name: name, Err: exec.ErrNotFound}
	}
	return "/usr/bin/" + name, nil
}

func (h *Host) lookupUser(nameOrID string) (*user.User, error) {
	for line := range strings.Lines(h.Outputs["getent passwd"]) {
		fields := strings.Split(line, ":") // see passwd(5)
		if u := (&user.User{Username: fields[0], Uid: fields[2], HomeDir: fields[5]}); u.Username == nameOrID || u.Uid == nameOrID {
			return u, nil
		}
	}
	return nil, user.UnknownUserError(nameOrID)
}

func (h *Host) listen(network, addr string) (net.Listener, error) {
	if _, port, _ := net.SplitHostPort(addr); slices.Contains(h.BusyPorts, port) {
		return nil, syscall.EADDRINUSE
	}
	return net.Listen(network, "127.0.0.1:0")
}

// dial succeeds for any address, returning a connection that the peer has
// already closed.
func dial(*net.Dialer, context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	return connection{near}, far.Close()
}

// connection reports Addr as its local address. That's a UDP address because
// setup finds the host's own IP address by dialing UDP.
type connection struct{ net.Conn }

func (connection) LocalAddr() net.Addr { return &net.UDPAddr{IP: net.ParseIP(Addr)} }
