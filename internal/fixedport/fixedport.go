// Package fixedport reserves local addresses for the servers of tests and of the demo, which must
// keep their port while they restart, or read their port from a configuration file.
//
// A port that the system picks is not suitable, because the system can assign it to
// an outgoing connection while the server is stopped. Therefore this package uses
// only ports outside the range of the system, and never returns a port twice, even
// to different processes.
package fixedport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// rangeFile contains the lowest and the highest port that the system picks itself,
// see ip(7). Each network namespace has its own range.
const rangeFile = "/proc/sys/net/ipv4/ip_local_port_range"

// tries limits the number of ports that are checked before Addr gives up.
const tries = 1000

// Addr returns a free address on 127.0.0.1. It is reserved until this process ends.
func Addr() (string, error) { return AddrOfRange(1) }

// AddrOfRange is like Addr, but reserves count consecutive ports, and returns the address of the first one.
func AddrOfRange(count int) (string, error) {
	text, err := os.ReadFile(rangeFile)
	if err != nil {
		return "", fmt.Errorf("find a port: %w", err)
	}

	low, high := outside(string(text))
	for range tries {
		first, isFree := low+rand.IntN(high-low+2-count), true
		for port := first; port < first+count && isFree; port++ {
			ok, err := reserve(port)
			if err != nil {
				return "", fmt.Errorf("reserve port %d: %w", port, err)
			}
			isFree = ok && unused(fmt.Sprintf("127.0.0.1:%d", port))
		}
		if isFree {
			return fmt.Sprintf("127.0.0.1:%d", first), nil
		}
	}

	return "", fmt.Errorf("find a port: %d ports between %d and %d are in use", tries, low, high)
}

// outside returns the larger of the two port ranges that the system does not pick
// from, or all unprivileged ports if both ranges are too small.
func outside(text string) (low, high int) {
	const first, last, enough = 5000, 65535, 1000
	var from, to int
	if _, err := fmt.Sscan(text, &from, &to); err != nil {
		return first, last
	}
	low, high = first, from-1
	if last-to > high-low {
		low, high = to+1, last
	}
	if high-low < enough {
		return first, last
	}
	return low, high
}

// reserve reserves a port for this process, and returns false if another process has
// reserved it. The reservation is an abstract Unix socket, because the system removes
// it when the process ends, and it is valid in the same network namespace as the port.
func reserve(port int) (bool, error) {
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

// unused reports whether no program listens on the address.
func unused(addr string) bool {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	return l.Close() == nil
}
