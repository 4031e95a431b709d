package admin

import (
	"fmt"
	"net"
	"os"
	"time"
)

// Listen opens a Unix socket for the API at path. The socket has no authentication, so mode decides who can
// connect to it: 0600 allows only the current user, and 0660 also the socket's group. A process that crashes
// leaves its socket behind, so Listen replaces a socket on which no process answers.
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
