// Package fixedport reserves loopback ports for test and demo servers that need
// to keep their port across restarts or read it from a configuration file.
//
// Listening on port 0 isn't good enough, because the kernel can reuse an
// ephemeral port for an outgoing connection while the server is stopped. This
// package picks ports outside the ephemeral range instead, and never hands out
// a reserved port again, even to another process.
package fixedport

import (
	"fmt"
	"math/rand/v2"
	"net"

	"mailraft/internal/platform"
)

// maxAttempts is the number of random ports to try before giving up.
const maxAttempts = 1000

// Addr returns a free host:port address on 127.0.0.1. The port remains reserved
// until the process exits.
func Addr() (string, error) { return AddrOfRange(1) }

// AddrOfRange is like [Addr], but reserves count consecutive ports and returns
// the address of the first.
func AddrOfRange(count int) (string, error) {
	text, err := platform.ReadPortRange()
	if err != nil {
		return "", fmt.Errorf("find a port: %w", err)
	}

	low, high := nonEphemeralRange(string(text))
	for range maxAttempts {
		// Pick a random block of count ports that lies entirely within [low, high].
		first, isFree := low+rand.IntN(high-low+2-count), true
		for port := first; port < first+count && isFree; port++ {
			ok, err := platform.ReservePort(port)
			if err != nil {
				return "", fmt.Errorf("reserve port %d: %w", port, err)
			}
			isFree = ok && canListen(fmt.Sprintf("127.0.0.1:%d", port))
		}
		if isFree {
			return fmt.Sprintf("127.0.0.1:%d", first), nil
		}
	}

	return "", fmt.Errorf("find a port: %d ports between %d and %d are in use", maxAttempts, low, high)
}

// nonEphemeralRange returns the ports to choose from, with both ends inclusive.
// text is the kernel's ephemeral range, such as "32768 60999". The result is
// whichever is larger of the range below it (starting at 5000) and the range
// above it. If text is invalid or both ranges are too small, the result is all
// ports from 5000 up.
func nonEphemeralRange(text string) (low, high int) {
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

// canListen reports whether addr is available to listen on.
func canListen(addr string) bool {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	return l.Close() == nil
}
