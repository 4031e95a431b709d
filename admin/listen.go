package admin

import (
	"fmt"
	"net"
	"os"
	"time"
)

// Listen creates a Unix socket for the API at path. Clients aren't
// authenticated, so mode determines who can connect: 0600 allows only the
// current user, and 0660 also allows the socket's group.
//
// Listen replaces a stale socket left by a crashed process. It returns an error
// if another process is listening on path, or if path isn't a socket.
func Listen(path string, mode os.FileMode) (net.Listener, error) {
	if conn, err := net.DialTimeout("unix", path, time.Second); err == nil {
		conn.Close()
		return nil, fmt.Errorf("open socket %s: another member is using it", path)
	}

	if info, err := os.Lstat(path); err == nil {
		if info.Mode().Type() != os.ModeSocket {
			return nil, fmt.Errorf("open socket %s: the file exists and is not a socket", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("replace socket: %w", err)
		}
	}

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open socket: %w", err)
	}
	if err := os.Chmod(path, mode); err != nil {
		l.Close()
		return nil, fmt.Errorf("open socket: %w", err)
	}

	return l, nil
}
