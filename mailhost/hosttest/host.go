// Package hosttest is a fake mailbox server for golden tests, which need neither root nor Dovecot nor Postfix. Its files are in a
// temporary directory, and its programs replay the answers of real sites in any order. testdata/record.sh records them anew.
//
// The fake Dovecot never reads our settings. So these tests show what a change of the code does to each site, and only the tests
// in lab show that the result works. A Host replaces the variables of package system, so its tests cannot run in parallel.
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

// These are the address of a Host, and the main file of its Dovecot.
const (
	Addr          = "192.0.2.11"
	DovecotConfig = "/etc/dovecot/dovecot.conf"
)

// Host is a server on which Dovecot and Postfix run.
type Host struct {
	// Answers has the output of each command that changes nothing. A last line such as "exit status 1" lets it fail.
	Answers map[string]string
	// Changes lists the other commands that have run. They succeed, unless Answers has them too.
	Changes []string

	MissingPrograms, BusyPorts []string

	t *testing.T
}

// New lets package system lead to a recorded site until the test ends.
func New(t *testing.T, site string) *Host {
	h := &Host{t: t, Answers: readRecording(t, site)}

	// The setup syncs each file, which costs nothing in memory. The path of t.TempDir would be too long for Unix sockets.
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
	replace(t, &system.LookupUser, h.lookUpUser)
	replace(t, &system.LookupUserID, h.lookUpUser)
	replace(t, &system.LookupGroup, func(name string) (*user.Group, error) { return &user.Group{Name: name}, nil })
	replace(t, &system.InterfaceAddrs, func() ([]net.Addr, error) { return []net.Addr{&net.IPAddr{IP: net.ParseIP(Addr)}}, nil })
	replace(t, &system.Listen, h.listen)
	replace(t, &system.DialWith, dial)

	h.WriteFile(DovecotConfig, "!include_try local.conf\n")
	baseDir := strings.TrimSpace(h.Answers["doveconf -hPx base_dir"])
	for _, name := range []string{"/usr/bin/mailraft-hook", "/usr/lib/dovecot/lmtp", "/run/systemd/system", baseDir + "/master.pid"} {
		h.WriteFile(name, "#!stand-in\n")
	}
	return h
}

func replace[T any](t *testing.T, variable *T, value T) {
	old := *variable
	*variable = value
	t.Cleanup(func() { *variable = old })
}

// Must ends the test after an error.
func (h *Host) Must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// WriteFile gives the host a file that all users can read.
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

func (h *Host) lookUpUser(nameOrID string) (*user.User, error) {
	for line := range strings.Lines(h.Answers["getent passwd"]) {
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

// dial reaches each address, but the peer hangs up at once.
func dial(*net.Dialer, context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	return connection{near}, far.Close()
}

type connection struct{ net.Conn }

func (connection) LocalAddr() net.Addr { return &net.UDPAddr{IP: net.ParseIP(Addr)} }
