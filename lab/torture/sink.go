package torture

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"fmt"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/internal/ledger"
)

// sink is a fake LMTP mailbox server that records every delivery. It can be
// stopped and restarted to simulate an outage, without losing its records. It's
// safe for concurrent use.
type sink struct {
	name, addr string

	mu       sync.Mutex
	listener net.Listener // nil while stopped
	conns    map[net.Conn]bool
	received map[string][]delivery // keyed by the message's ledger marker

	heldHost string // deliveries from this address block until released is closed
	released chan struct{}
}

// delivery records one arrival of a message at a sink.
type delivery struct {
	at          time.Time
	sum         [sha256.Size]byte
	resubmitted bool // sent by a resubmit request
}

func newSink(name, addr string) (*sink, error) {
	s := &sink{name: name, addr: addr, conns: map[net.Conn]bool{}, received: map[string][]delivery{}}
	return s, s.start()
}

// start starts listening. It does nothing if the server is already running.
func (s *sink) start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener != nil {
		return nil
	}
	l, err := net.Listen("tcp", s.addr)
	if err != nil {
		return fmt.Errorf("mailbox server %s: %w", s.name, err)
	}
	s.listener = l
	go s.accept(l)
	return nil
}

// stop closes the listener and all open connections.
func (s *sink) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener != nil {
		s.listener.Close()
	}
	s.listener = nil
	for c := range s.conns {
		c.Close()
	}
}

// hold stalls deliveries from host at the DATA command, before any content is
// sent, until release is called. It's safe to call release more than once.
func (s *sink) hold(host string) (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	released := make(chan struct{})
	s.heldHost, s.released = host, released
	return sync.OnceFunc(func() { close(released) })
}

// awaitRelease blocks while deliveries from c's remote host are on hold.
func (s *sink) awaitRelease(c net.Conn) {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	s.mu.Lock()
	isHeld, released := host == s.heldHost, s.released
	s.mu.Unlock()
	if isHeld {
		<-released
	}
}

func (s *sink) accept(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		s.mu.Lock()
		alive := s.listener == l
		if alive {
			s.conns[c] = true
		}
		s.mu.Unlock()
		if !alive {
			c.Close()
			return
		}
		go s.serve(c)
	}
}

func (s *sink) serve(c net.Conn) {
	defer func() {
		c.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
	}()
	t := textproto.NewReader(bufio.NewReader(c))
	reply := func(text string) { fmt.Fprintf(c, "%s\r\n", text) }
	reply("220 sink LMTP")
	recipients := 0
	for {
		_ = c.SetDeadline(time.Now().Add(5 * time.Minute))
		line, err := t.ReadLine()
		if err != nil {
			return
		}
		verb, _, _ := strings.Cut(strings.ToUpper(line), " ")
		switch verb {
		case "LHLO":
			reply("250-sink\r\n250-8BITMIME\r\n250-PIPELINING\r\n250 ENHANCEDSTATUSCODES")
			continue
		case "MAIL", "RSET":
			recipients = 0
		case "RCPT":
			recipients++
		case "DATA":
			s.awaitRelease(c)
			reply("354 end data with <CR><LF>.<CR><LF>")
			text, err := t.ReadDotBytes() // converts CRLF to LF
			if err != nil {
				return
			}
			s.record(text)
			reply(strings.TrimSuffix(strings.Repeat("250 2.0.0 accepted\r\n", recipients), "\r\n"))
			continue
		case "QUIT":
			reply("221 2.0.0 bye")
			return
		}
		reply("250 2.0.0 ok")
	}
}

func (s *sink) record(text []byte) {
	marker, sum := ledger.Fingerprint(text)
	if marker == "" {
		return
	}
	head, _, _ := bytes.Cut(text, []byte("\n\n"))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received[marker] = append(s.received[marker], delivery{time.Now(), sum, bytes.Contains(head, []byte("X-Mailraft-Resubmit:"))})
}

func (s *sink) deliveries(marker string) []delivery {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.received[marker])
}
