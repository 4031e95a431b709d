package smtpd

import (
	"context"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// hostile is a fake connection from a client that sends some initial text,
// repeats another string at regular intervals, and never reads. It doesn't need
// a goroutine or a file descriptor.
type hostile struct {
	from  net.IP
	again string        // repeated text
	every time.Duration // 0 if nothing is repeated

	mu       sync.Mutex
	pending  string
	next     time.Time
	deadline time.Time
	moved    chan struct{} // closed and replaced when the deadline changes
	closed   bool
}

func (h *hostile) Read(p []byte) (int, error) {
	for {
		h.mu.Lock()
		now := time.Now()
		if h.pending == "" && h.every > 0 && !now.Before(h.next) {
			h.pending, h.next = h.again, now.Add(h.every)
		}
		n := copy(p, h.pending)
		h.pending = h.pending[n:]
		closed, late, moved := h.closed, !h.deadline.IsZero() && !now.Before(h.deadline), h.moved
		wake := h.deadline
		if h.every > 0 && h.next.Before(wake) {
			wake = h.next
		}
		h.mu.Unlock()
		switch {
		case closed:
			return 0, net.ErrClosed
		case n > 0:
			return n, nil
		case late:
			return 0, os.ErrDeadlineExceeded
		}
		timer := time.NewTimer(time.Until(wake))
		select {
		case <-timer.C:
		case <-moved:
		}
		timer.Stop()
	}
}

func (h *hostile) SetReadDeadline(t time.Time) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deadline = t
	close(h.moved)
	h.moved = make(chan struct{})
	return nil
}

func (h *hostile) Close() error {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	return h.SetReadDeadline(time.Time{})
}

func (h *hostile) Write(p []byte) (int, error)      { return len(p), nil }
func (h *hostile) SetWriteDeadline(time.Time) error { return nil }
func (h *hostile) SetDeadline(t time.Time) error    { return h.SetReadDeadline(t) }
func (h *hostile) LocalAddr() net.Addr              { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 25} }
func (h *hostile) RemoteAddr() net.Addr             { return &net.TCPAddr{IP: h.from, Port: 1025} }

// Ten thousand hostile clients connect simultaneously, each from its own
// address. They variously stay silent, trickle bytes, repeat a command or send
// an endless header. Memory use must stay bounded, and all of them must
// eventually be disconnected.
func TestHostileSessions(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const sessions = 10_000
	kinds := []hostile{
		{},
		{again: "N", every: 20 * time.Second},
		{again: "NOOP\r\n", every: 10 * time.Second},
		{pending: hello + envelope + "DATA\r\nSubject: ", again: strings.Repeat("x", 4000), every: 30 * time.Second},
	}
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(&queue{})
		cfg.Queue = sink{}
		cfg.MaxSize = func() int64 { return 1 << 30 }
		cfg.Limits.MaxSessions, cfg.Limits.AllowEarlyTalkers = 2*sessions, true
		s := newServer(cfg)
		l := &pipes{conns: make(chan net.Conn), done: make(chan struct{})}
		served := make(chan error)
		go func() { served <- s.Serve(l, Listener{}) }()
		before := memoryInUse()
		for i := range sessions {
			h := &hostile{from: net.IPv4(10, 1, byte(i>>8), byte(i)), moved: make(chan struct{})}
			h.pending, h.again, h.every = kinds[i%len(kinds)].pending, kinds[i%len(kinds)].again, kinds[i%len(kinds)].every
			l.conns <- h
		}
		synctest.Sleep(2 * time.Minute)
		if n := s.Counts().Open; n != sessions {
			t.Errorf("%d sessions are open", n)
		}
		took := (memoryInUse() - before) / sessions
		t.Logf("a session uses %d bytes on average", took)
		if took > 48<<10 { // a quarter of them have a 64 KiB message buffer
			t.Errorf("a session uses %d bytes on average", took)
		}
		synctest.Sleep(2 * time.Hour)
		if n := s.Counts().Open; n != 0 {
			t.Errorf("%d sessions are still open", n)
		}
		s.Close()
		<-served
	})
}

// A few clients tie up every session with endless messages, and reconnect
// immediately when they're dropped. Other clients must still be able to send
// mail.
func TestSlowMessagesDoNotKeepOthersOut(t *testing.T) {
	const sessions = 400
	trickle, refused := hello+envelope+"DATA\r\nSubject: ", hello+bdat(1<<30, "")
	for name, c := range map[string]struct {
		start string
		role  Role
		from  func(i int) net.IP
	}{
		"four IPv4 addresses":       {trickle, MX, func(i int) net.IP { return net.IPv4(10, 1, byte(i%4), 1) }},
		"one IPv6 customer":         {trickle, MX, func(i int) net.IP { return net.IP{0: 0x20, 1: 1, 6: byte(i), 15: 1} }},
		"refused chunk before AUTH": {refused, Submission, func(i int) net.IP { return net.IPv4(10, 1, byte(i%4), 1) }},
	} {
		t.Run(name, func(t *testing.T) {
			q := &queue{}
			cfg := testConfig(q)
			cfg.Limits.MaxSessions = sessions
			virtualServer(t, cfg, Listener{Role: c.role}, func(t *testing.T, _ *Server, l *pipes) {
				connect := func(i int) {
					l.conns <- &hostile{from: c.from(i), pending: c.start, again: strings.Repeat("x", 6000), every: time.Minute, moved: make(chan struct{})}
				}
				for i := range sessions {
					connect(i)
				}
				time.Sleep(2 * time.Minute)
				p := l.dialFrom(t, net.IPv4(192, 0, 2, 1))
				for i, command := range []string{"EHLO x", "MAIL FROM:<a@b.example>", "RCPT TO:<c@example.org>", "DATA", "x\r\n."} {
					for n := range 10 {
						connect(10*i + n)
						time.Sleep(100 * time.Millisecond)
					}
					p.cmd(command, []string{"250", "250", "250", "354", "250"}[i])
				}
			})
			if got := q.take(); len(got) != 1 {
				t.Errorf("%d messages were accepted, want 1", len(got))
			}
		})
	}
}

func memoryInUse() int64 {
	runtime.GC()
	runtime.GC() // twice, because pools are emptied in two steps
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapInuse + m.StackInuse)
}

// sink is a queue that discards everything.
type sink struct{}

func (sink) Begin(context.Context, mail.Client) (Upload, error)       { return sink{}, nil }
func (sink) Write(p []byte) (int, error)                              { return len(p), nil }
func (sink) Commit(context.Context, mail.Submission) (mail.ID, error) { return mail.ID{}, nil }
func (sink) Abort()                                                   {}
