package replica

import (
	"net"
	"time"
)

// idleTimeoutConn detects a peer that has frozen or is cut off. A fixed deadline cannot do
// that, because a large message on a slow line may take any time. So each read and write gets
// a new deadline, and a transfer fails only if the peer sends or accepts nothing for that long.
type idleTimeoutConn struct {
	net.Conn
	read, write time.Duration
}

func (c *idleTimeoutConn) Read(p []byte) (int, error) {
	if err := c.Conn.SetReadDeadline(time.Now().Add(c.read)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c *idleTimeoutConn) Write(p []byte) (int, error) {
	if err := c.Conn.SetWriteDeadline(time.Now().Add(c.write)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
