package ingress

import (
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
)

// Sockets keeps the SMTP ports open while a server restarts, so that no client is refused. A
// server that stops leaves its listening sockets here, and the next one on this host uses them.
// The kernel accepts connections meanwhile, so clients only wait for the greeting. A nil *Sockets
// keeps no sockets.
type Sockets struct {
	mu   sync.Mutex
	left map[string]*os.File // by address in the configuration
}

// Add adds a socket that was left by another process.
func (s *Sockets) Add(addr string, f *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left == nil {
		s.left = map[string]*os.File{}
	}
	s.left[addr] = f
}

// listen returns a listener with the socket that was left for an address, or opens a new one.
func (s *Sockets) listen(addr string) (net.Listener, error) {
	f := s.remove(addr)
	if f == nil {
		return net.Listen("tcp", addr)
	}
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("use the open socket for %s: %w", addr, err)
	}
	return l, nil
}

func (s *Sockets) remove(addr string) *os.File {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.left[addr]
	delete(s.left, addr)
	return f
}

// leave closes a listener, and leaves its socket open.
func (s *Sockets) leave(addr string, l net.Listener) error {
	f, err := l.(*net.TCPListener).File()
	if err == nil {
		s.Add(addr, f)
	}
	l.Close()
	return err
}

// Take returns the sockets that were left, by the address in the configuration. The caller must close them.
func (s *Sockets) Take() map[string]*os.File {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	left := s.left
	s.left = nil
	return left
}

// Close closes the sockets that no server has used, because their listeners stay closed.
func (s *Sockets) Close() {
	for _, f := range s.Take() {
		f.Close()
	}
}

// closeRemoved closes the sockets whose addresses are not in the configuration any more. Otherwise a listener
// for 0.0.0.0:25 could not open while the socket for 192.0.2.1:25 is open.
func (s *Sockets) closeRemoved(list []Listener) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for addr, f := range s.left {
		if !slices.ContainsFunc(list, func(l Listener) bool { return l.Listen == addr }) {
			f.Close()
			delete(s.left, addr)
		}
	}
}
