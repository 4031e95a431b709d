// Package fixedport reserves local addresses for the servers of tests and of the demo, which must
// keep their port while they restart, or read their port from a configuration file.
//
// A port that the system picks is not suitable, because the system can assign it to
// an outgoing connection while the server is stopped. Therefore this package uses
// only ports outside the range of the system, and never returns a port twice, even
// to different processes.
package fixedport

import (
	"fmt"
	"math/rand/v2"
	"net"

	"mailraft/internal/platform"
)

// tries limits the number of ports that are checked before Addr gives up.
const tries = 1000

// Addr returns a free address on 127.0.0.1. It is reserved until this process ends.
func Addr() (string, error) { return AddrOfRange(1) }

// AddrOfRange is like Addr, but reserves count consecutive ports, and returns the address of the first one.
func AddrOfRange(count int) (string, error) {
	text, err := platform.ReadPortRange()
	if err != nil {
		return "", fmt.Errorf("find a port: %w", err)
	}

	low, high := outside(string(text))
	for range tries {
		first, isFree := low+rand.IntN(high-low+2-count), true
		for port := first; port < first+count && isFree; port++ {
			ok, err := platform.ReservePort(port)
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

// unused reports whether no program listens on the address.
func unused(addr string) bool {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	return l.Close() == nil
}
