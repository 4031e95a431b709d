package port

import (
	"context"
	"net"
	"syscall"
)

// Ping is a TCP ping: it opens a connection, and closes it without sending a byte. The kernel of the other host accepts or
// refuses the connection, whatever its programs do.
func Ping(ctx context.Context, addr string) error {
	d := net.Dialer{KeepAlive: -1}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// isFinishedPing reports whether the peer has already closed a new connection without sending a byte. Pings pile up in the
// listen backlog while this process is stopped, and must not displace real handshakes afterwards.
func isFinishedPing(c net.Conn) (isFinished bool) {
	socket, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return false
	}

	err = socket.Control(func(fd uintptr) {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		isFinished = err == nil && n == 0
	})
	return err == nil && isFinished
}
