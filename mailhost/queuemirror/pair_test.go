package queuemirror

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file simulates two servers in virtual time. Tests run each round
// explicitly, so nothing happens in the background.

var errUnreachable = errors.New("unreachable")

// server is a simulated host running Postfix, a member and the mirror service.
type server struct {
	postfix
	home   string
	other  *server
	mirror *Mirror // nil while the service is stopped
	sender *sender

	member        MemberState
	isPostfixDown atomic.Bool // atomic because a timer reads it
	isPartitioned bool        // from the other server
	beforeStep    func(*server, step) error
	afterCall     func(request any) error // called after each successful RPC from this server
}

// makeFastDir returns a temporary directory, on tmpfs if available, because the
// tests sync thousands of files.
func makeFastDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "spool")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func withPair(t *testing.T, test func(t *testing.T, a, b *server)) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		test(t, a, b)
	})
}

func newPair(t *testing.T) (a, b *server) {
	delivered := map[string]int{}
	newServer := func() *server {
		home := makeFastDir(t)
		s := &server{t: t, dir: filepath.Join(home, "postfix"), delivered: delivered, home: home, member: MemberUp}
		s.install()
		s.startService()
		t.Cleanup(s.stopService)
		return s
	}
	a, b = newServer(), newServer()
	a.other, b.other = b, a
	return a, b
}

func (s *server) startService() {
	m := &Mirror{
		Dir:             filepath.Join(s.home, "state"),
		Logger:          hclog.NewNullLogger(),
		QueueDir:        func(context.Context) (string, error) { return s.dir, nil },
		WakePostfix:     func(context.Context) {},
		PeerMemberState: func(context.Context, time.Time) MemberState { return s.other.member },
		IsPeerSMTPOpen:  func(context.Context) bool { return !s.other.isPostfixDown.Load() && !s.isPartitioned },
	}
	m.Dial = func(context.Context) (Conn, error) { return &conn{from: s, own: m, remote: s.other.mirror}, nil }
	m.beforeStep = func(st step) error {
		switch {
		case s.mirror != m: // the process has ended
			return errUnreachable
		case s.beforeStep != nil:
			return s.beforeStep(s, st)
		}
		return nil
	}

	m.publishSenderStatus(Status{})
	s.mirror, s.sender = m, newSender(m)
}

func (s *server) stopService() {
	s.mirror = nil
	s.sender.closeAll()
}

func (s *server) shutDown() {
	s.stopService()
	s.member = MemberDown
	s.isPostfixDown.Store(true)
}

// boot starts the server's programs in the same order as systemd.
func (s *server) boot() {
	s.startService()
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	_ = s.mirror.Reconcile(ctx) // Postfix starts regardless
	s.member = MemberUp
	s.isPostfixDown.Store(false)
}

func (s *server) replaceDisk() {
	s.must(os.RemoveAll(s.home))
	s.install()
}

// conn is a fake connection to the peer process that was running when it was dialed.
type conn struct {
	from        *server
	own, remote *Mirror
}

func (c *conn) isBroken() bool {
	s := c.from
	return c.remote == nil || s.mirror != c.own || s.other.mirror != c.remote || s.isPartitioned || s.other.isPartitioned
}

func (c *conn) Close() error { return nil }

func (c *conn) Call(ctx context.Context, _ string, request, reply any) (err error) {
	if c.isBroken() {
		return errUnreachable
	}

	r := &receiver{ctx: ctx, mirror: c.remote}
	switch request := request.(type) {
	case Greeting:
		err = r.Greet(request, reply.(*Welcome))
	case PutRequest:
		err = r.Put(request, nil)
	case RoundEnd:
		err = r.EndRound(request, reply.(*int64))
	case Origin:
		err = r.Leave(request, reply.(*Origin))
	}

	if c.isBroken() {
		return errUnreachable
	}
	if err == nil && c.from.afterCall != nil {
		return c.from.afterCall(request)
	}
	return err
}

// work runs one round of the service, including maintenance. Errors are ignored
// because later rounds retry.
func (s *server) work() {
	if s.mirror != nil {
		_ = s.sender.runRound(s.t.Context())
	}
	if m := s.mirror; m != nil {
		_ = m.maintain(s.t.Context())
	}
}

// runFor runs both servers for the duration d.
func (s *server) runFor(d time.Duration) {
	interval := max(roundInterval, d/200)
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(interval) {
		s.work()
		s.other.work()
	}
}

// listCopies returns the paths of this server's copies of its peer's queue files.
func (s *server) listCopies() []string {
	files, _ := filepath.Glob(filepath.Join(s.home, "state", copiesDir, "*", "[^.]*")) // the pattern is valid
	return files
}

// limitDisk makes the running service see a disk of the given size that
// contains only the copies.
func (s *server) limitDisk(bytes int64) {
	s.mirror.fakeFreeBytes = func() int64 {
		free := bytes
		for _, file := range s.listCopies() {
			info, err := os.Stat(file)
			s.must(err)
			free -= info.Size() + copyOverhead
		}
		return max(0, free)
	}
}

// expect flushes the queue of each running Postfix, then compares all
// deliveries so far with want.
func (s *server) expect(want map[string]int) {
	s.t.Helper()
	for _, x := range []*server{s, s.other} {
		if !x.isPostfixDown.Load() {
			x.flush()
		}
	}
	if !maps.Equal(s.delivered, want) {
		s.t.Fatalf("delivered %v, want %v", s.delivered, want)
	}
}

func (s *server) takeOver(choice TakeoverMode) {
	s.t.Helper()
	_, err := s.mirror.TakeOver(s.t.Context(), choice)
	s.must(err)
}
