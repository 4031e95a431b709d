package main

import (
	"os"
	"strconv"
	"strings"
	"syscall"

	"mailraft/frontend"
)

// A front end should refuse no connection while it restarts. It therefore leaves its listening sockets with systemd when it
// stops, and gets them back when it starts; new connections wait in the kernel meanwhile. The unit must set
// FileDescriptorStoreMax for this.

// socketName returns the name under which systemd keeps a socket. A name must not contain a colon.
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
		const firstFD = 3 // SD_LISTEN_FDS_START
		fd := firstFD + i
		syscall.CloseOnExec(fd)
		s.Add(strings.ReplaceAll(name, ",", ":"), os.NewFile(uintptr(fd), name))
		// systemd must drop its copy of the socket, or the front end could never close the port.
		if err := notifySystemd("FDSTOREREMOVE=1\nFDNAME=" + name); err != nil {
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
