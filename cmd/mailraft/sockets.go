package main

import (
	"os"
	"strconv"
	"strings"
	"syscall"

	"mailraft/frontend"
)

// systemd keeps the listening sockets of a service while it restarts, if the unit sets
// FileDescriptorStoreMax. Each has a name, which must not contain a colon.

func socketName(addr string) string { return strings.ReplaceAll(addr, ":", ",") }

// inheritSockets returns the listening sockets that systemd has kept since the service was stopped. It returns
// nil if systemd has not started this process as a service. See sd_listen_fds(3).
func inheritSockets() (*frontend.Sockets, error) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil, nil
	}
	s := &frontend.Sockets{}
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return s, nil
	}
	for i, name := range strings.Split(os.Getenv("LISTEN_FDNAMES"), ":") {
		fd := 3 + i
		syscall.CloseOnExec(fd)
		s.Add(strings.ReplaceAll(name, ",", ":"), os.NewFile(uintptr(fd), name))
		if err := notifySystemd("FDSTOREREMOVE=1\nFDNAME=" + name); err != nil { // otherwise the port could never be closed
			return s, err
		}
	}
	return s, nil
}

// leaveSockets asks systemd to keep the listening sockets until the service has started again. If it is
// stopped for good, systemd closes them.
func leaveSockets(s *frontend.Sockets) error {
	for addr, f := range s.Take() {
		if err := notifySystemd("FDSTORE=1\nFDNAME="+socketName(addr), f); err != nil {
			return err
		}
		f.Close()
	}
	return nil
}
