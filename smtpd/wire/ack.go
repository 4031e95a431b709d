package wire

import (
	"net"
	"syscall"

	"mailraft/internal/platform"
)

// ackingConn acknowledges input before it waits for more, unless a write has already
// carried the ACK. The kernel would delay it by 40 ms, and a client with Nagle's
// algorithm holds back its next write until then.
type ackingConn struct {
	net.Conn
	isAckPending bool
}

func (c *ackingConn) Read(p []byte) (int, error) {
	if socket, ok := c.Conn.(syscall.Conn); ok && c.isAckPending {
		platform.Acknowledge(socket)
	}
	n, err := c.Conn.Read(p)
	c.isAckPending = n > 0
	return n, err
}

func (c *ackingConn) Write(p []byte) (int, error) {
	c.isAckPending = false
	return c.Conn.Write(p)
}
