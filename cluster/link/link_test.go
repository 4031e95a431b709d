package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// pipeListener accepts in-memory connections, which work in virtual time.
type pipeListener struct {
	accepted chan net.Conn
	done     chan struct{}
	once     sync.Once
	dials    atomic.Int32
	wrap     func(net.Conn) net.Conn // applied to the dialing side
	refuse   atomic.Bool
}

func newPipeListener() *pipeListener {
	return &pipeListener{accepted: make(chan net.Conn), done: make(chan struct{}), wrap: func(c net.Conn) net.Conn { return c }}
}

// m2Conn is a connection from member m2.
type m2Conn struct{ net.Conn }

func (m2Conn) Peer() pki.Identity { return pki.Identity{Name: "m2"} }

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return m2Conn{c}, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}
func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.done) }); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *pipeListener) dial(ctx context.Context, _ string) (net.Conn, error) {
	l.dials.Add(1)
	if l.refuse.Load() {
		return nil, errors.New("no route")
	}
	a, b := net.Pipe()
	select {
	case l.accepted <- b:
		return l.wrap(a), nil
	case <-l.done:
		return nil, errors.New("connection refused")
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// testLink calls f with a running server and client, using virtual time.
func testLink(t *testing.T, h Handler, f func(t *testing.T, l *pipeListener, c *Client)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := newPipeListener()
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- Serve(ctx, l, h) }()
		c := NewClient(l.dial, hclog.NewNullLogger())
		f(t, l, c)
		c.Close()
		cancel()
		if err := <-served; err != nil {
			t.Errorf("Serve returned %v", err)
		}
	})
}

// echo responds with the peer's name and the request's kind and body.
func echo(_ context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
	return fmt.Appendf(nil, "%s %d %s", peer.Name, kind, body), nil
}

// waitForCancel is a handler that blocks until its context is done.
func waitForCancel(ctx context.Context, _ pki.Identity, _ byte, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// startCall starts a call in the background and returns a channel that receives
// its error.
func startCall(ctx context.Context, c *Client, kind byte) <-chan error {
	failed := make(chan error, 1)
	go func() { _, err := c.Call(ctx, "a", kind, nil); failed <- err }()
	return failed
}

func TestCallsShareOneConnection(t *testing.T) {
	testLink(t, echo, func(t *testing.T, l *pipeListener, c *Client) {
		for i := range 3 {
			got, err := c.Call(t.Context(), "a", byte(i), []byte("hello"))
			if err != nil {
				t.Fatal(err)
			}
			if want := fmt.Sprintf("m2 %d hello", i); string(got) != want {
				t.Errorf("got response %q, want %q", got, want)
			}
		}
		if n := l.dials.Load(); n != 1 {
			t.Errorf("dialed %d times", n)
		}
	})
}

func TestConcurrentCallsGetTheirOwnResponses(t *testing.T) {
	testLink(t, echo, func(t *testing.T, l *pipeListener, c *Client) {
		var wg sync.WaitGroup
		for i := range 2000 {
			wg.Go(func() {
				body := fmt.Appendf(nil, "%d%s", i, strings.Repeat("x", i*31%9_000))
				got, err := c.Call(t.Context(), "a", 1, body)
				if err != nil {
					t.Errorf("call %d: %v", i, err)
				} else if string(got) != "m2 1 "+string(body) {
					t.Errorf("call %d got the wrong response", i)
				}
			})
		}
		wg.Wait()
	})
}

// blockedConn counts writes and blocks them until release is closed.
type blockedConn struct {
	net.Conn
	release chan struct{}
	writes  *atomic.Int32
}

func (c blockedConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	<-c.release
	return c.Conn.Write(b)
}

func TestQueuedRequestsShareOneWrite(t *testing.T) {
	testLink(t, waitForCancel, func(t *testing.T, l *pipeListener, c *Client) {
		var writes atomic.Int32
		release := make(chan struct{})
		l.wrap = func(c net.Conn) net.Conn { return blockedConn{c, release, &writes} }
		for range 500 {
			startCall(t.Context(), c, 1)
		}
		synctest.Wait() // the first write is blocked, and all other requests are queued
		close(release)
		synctest.Wait()
		if n := writes.Load(); n > 2 {
			t.Errorf("500 requests needed %d writes", n)
		}
	})
}

func TestHandlerErrors(t *testing.T) {
	reply := mail.Reply{Code: 451, Enhanced: "4.4.0", Text: "too few holders"}
	for _, c := range []struct {
		name string
		err  error
		want error
	}{
		{"wrapped reply", fmt.Errorf("while accepting: %w", &reply), &reply},
		{"empty reply", &mail.Reply{}, &mail.Reply{}},
		{"other error", errors.New("disk gone"), Error("disk gone")},
		{"long text", errors.New(strings.Repeat("x", 5000)), Error(strings.Repeat("x", maxText))},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := func(context.Context, pki.Identity, byte, []byte) ([]byte, error) { return nil, c.err }
			testLink(t, h, func(t *testing.T, _ *pipeListener, client *Client) {
				_, err := client.Call(t.Context(), "a", 1, nil)
				var got *mail.Reply
				if want, ok := c.want.(*mail.Reply); ok {
					if !errors.As(err, &got) || *got != *want {
						t.Errorf("got %#v, want %#v", err, want)
					}
				} else if err != c.want {
					t.Errorf("got %#v, want %#v", err, c.want)
				}
			})
		})
	}
}

func TestSizeLimits(t *testing.T) {
	tooLarge := byte(2)
	h := func(_ context.Context, _ pki.Identity, kind byte, _ []byte) ([]byte, error) {
		if kind == tooLarge {
			return make([]byte, maxBody+1), nil
		}
		return make([]byte, maxBody), nil
	}
	testLink(t, h, func(t *testing.T, _ *pipeListener, c *Client) {
		b, err := c.Call(t.Context(), "a", 1, make([]byte, maxBody))
		if err != nil {
			t.Fatal(err)
		}
		if len(b) != maxBody {
			t.Errorf("the maximum-size response has %d bytes", len(b))
		}
		if _, err := c.Call(t.Context(), "a", 1, make([]byte, maxBody+1)); !errors.Is(err, ErrTooLarge) {
			t.Errorf("an oversized request returned %v", err)
		}
		if _, err := c.Call(t.Context(), "a", tooLarge, nil); err == nil || !strings.Contains(err.Error(), "too large") {
			t.Errorf("a call with an oversized response returned %v", err)
		}
	})
}

func TestSlowHandlersDoNotBlockOthers(t *testing.T) {
	slow := byte(1)
	h := func(ctx context.Context, p pki.Identity, kind byte, body []byte) ([]byte, error) {
		if kind == slow {
			return waitForCancel(ctx, p, kind, body)
		}
		return body, nil
	}
	testLink(t, h, func(t *testing.T, _ *pipeListener, c *Client) {
		ctx, cancel := context.WithCancel(t.Context())
		var calls []<-chan error
		for range maxSlots - 1 {
			calls = append(calls, startCall(ctx, c, slow))
		}
		synctest.Wait()
		if _, err := c.Call(t.Context(), "a", 2, nil); err != nil {
			t.Errorf("the fast call returned %v", err)
		}
		cancel()
		for _, failed := range calls {
			if err := <-failed; !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.Canceled) {
				t.Errorf("a slow call returned %v", err)
			}
		}
	})
}

func TestOutcomeOfACancelledCallIsUnknown(t *testing.T) {
	testLink(t, waitForCancel, func(t *testing.T, _ *pipeListener, c *Client) {
		ctx, cancel := context.WithCancel(t.Context())
		failed := startCall(ctx, c, 1)
		synctest.Wait()
		cancel()
		if err := <-failed; !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.Canceled) {
			t.Errorf("the call returned %v", err)
		}
	})
}

func TestNumberOfPendingCallsIsLimited(t *testing.T) {
	var running, most atomic.Int32
	h := func(ctx context.Context, _ pki.Identity, _ byte, _ []byte) ([]byte, error) {
		for n := running.Add(1); ; {
			if old := most.Load(); n <= old || most.CompareAndSwap(old, n) {
				break
			}
		}
		defer running.Add(-1)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
		return nil, nil
	}
	testLink(t, h, func(t *testing.T, _ *pipeListener, c *Client) {
		var calls []<-chan error
		for range 3 * maxSlots {
			calls = append(calls, startCall(t.Context(), c, 1))
		}
		synctest.Wait()
		// A call that times out waiting for a slot hasn't sent anything.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		if _, err := c.Call(ctx, "a", 1, nil); !errors.Is(err, ErrUnreachable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a call without a slot returned %v", err)
		}
		cancel()
		for _, failed := range calls {
			if err := <-failed; err != nil {
				t.Errorf("a call that waited for its slot returned %v", err)
			}
		}
		if n := most.Load(); n != maxSlots {
			t.Errorf("%d handlers were running at once, want %d", n, maxSlots)
		}
	})
}

func TestHandlerIsCanceledWithTheCaller(t *testing.T) {
	for _, c := range []struct {
		name        string
		newCtx      func(context.Context) (context.Context, context.CancelFunc)
		hasDeadline bool
	}{
		{"deadline", func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, 3*time.Second)
		}, true},
		{"cancelled", func(ctx context.Context) (context.Context, context.CancelFunc) {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Minute, cancel)
			return ctx, cancel
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var hasDeadline, ended atomic.Bool
			h := func(ctx context.Context, _ pki.Identity, _ byte, _ []byte) ([]byte, error) {
				_, ok := ctx.Deadline()
				hasDeadline.Store(ok)
				<-ctx.Done()
				ended.Store(true)
				return nil, ctx.Err()
			}
			testLink(t, h, func(t *testing.T, _ *pipeListener, client *Client) {
				ctx, cancel := c.newCtx(t.Context())
				defer cancel()
				if err := <-startCall(ctx, client, 1); err == nil {
					t.Error("the call succeeded")
				}
				synctest.Wait()
				if !ended.Load() {
					t.Error("the handler is still running")
				}
				if hasDeadline.Load() != c.hasDeadline {
					t.Errorf("handler has deadline = %v, want the opposite", hasDeadline.Load())
				}
			})
		})
	}
}
