package replica

import (
	"net"
	"time"
)

// idleTimeoutConn detects a frozen or unreachable peer by setting a fresh
// deadline before every read and write. A single deadline for the whole
// transfer wouldn't work, because a large message can take arbitrarily long on
// a slow link.
type idleTimeoutConn struct {
	net.Conn
	readTimeout, writeTimeout time.Duration
}

func (c *idleTimeoutConn) Read(p []byte) (int, error) {
	if err := c.Conn.SetReadDeadline(time.Now().Add(c.readTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c *idleTimeoutConn) Write(p []byte) (int, error) {
	if err := c.Conn.SetWriteDeadline(time.Now().Add(c.writeTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
