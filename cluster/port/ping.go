package port

import (
	"context"
	"net"
	"syscall"
)

// Ping opens a TCP connection to addr and closes it without sending anything.
// The remote kernel accepts or refuses the connection, so the result doesn't
// depend on whether the listening process is responsive.
func Ping(ctx context.Context, addr string) error {
	d := net.Dialer{KeepAlive: -1}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// isFinishedPing reports whether the peer has already closed a new connection
// without sending anything, as Ping does. Pings pile up in the listen backlog
// while our process is suspended. Concurrent handshakes are limited, so if we
// treated those pings as handshakes on resuming, they would evict the real
// ones.
func isFinishedPing(c net.Conn) (isFinished bool) {
	socket, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return false
	}

	err = socket.Control(func(fd uintptr) {
		// Peek without blocking or consuming any data. Zero bytes with no error
		// means EOF.
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		isFinished = err == nil && n == 0
	})
	return err == nil && isFinished
}
