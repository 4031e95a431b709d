package link

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/cluster/pki"

	"github.com/hashicorp/go-hclog"
)

// unpluggedConn silently drops all writes once unplugged is set.
type unpluggedConn struct {
	net.Conn
	unplugged *atomic.Bool
}

func (c unpluggedConn) Write(b []byte) (int, error) {
	if c.unplugged.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestBothSidesNoticeASilentPeer(t *testing.T) {
	var handlerEnded atomic.Bool
	h := func(ctx context.Context, _ pki.Identity, _ byte, _ []byte) ([]byte, error) {
		<-ctx.Done()
		handlerEnded.Store(true)
		return nil, ctx.Err()
	}
	testLink(t, h, func(t *testing.T, l *pipeListener, c *Client) {
		var unplugged atomic.Bool
		l.wrap = func(c net.Conn) net.Conn { return unpluggedConn{c, &unplugged} }
		failed := startCall(t.Context(), c, 1)
		time.Sleep(time.Hour)
		select {
		case err := <-failed:
			t.Fatalf("a long call failed although the peer was responding: %v", err)
		default:
		}
		unplugged.Store(true)
		synctest.Sleep((maxSilentTicks + 2) * tickInterval)
		select {
		case err := <-failed:
			if !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, errSilent) && !errors.Is(err, io.EOF) {
				t.Errorf("the call returned %v", err)
			}
		default:
			t.Error("the caller didn't detect the silent peer")
		}
		if !handlerEnded.Load() {
			t.Error("the server didn't detect the silent peer")
		}
	})
}

// The peer accepts the connection but never reads from it, like a paused process.
func TestOutcomeIsUnknownOnlyIfTheRequestWasSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newPipeListener()
		go func() {
			if c, err := l.Accept(); err == nil {
				<-l.done
				c.Close()
			}
		}()
		c := NewClient(l.dial, hclog.NewNullLogger())
		first := startCall(t.Context(), c, 1)
		synctest.Wait() // the first request's write is now blocked
		second := startCall(t.Context(), c, 1)
		if err := <-first; !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("the first call returned %v", err)
		}
		if err := <-second; !errors.Is(err, ErrUnreachable) {
			t.Errorf("the second call, which was queued, returned %v", err)
		}
		l.Close()
		c.Close()
	})
}

// callRepeatedly makes a call every 10ms for 10s, and expects each one to fail.
func callRepeatedly(t *testing.T, c *Client) {
	t.Helper()
	for range 1000 {
		if _, err := c.Call(t.Context(), "a", 1, nil); err == nil {
			t.Fatal("the call succeeded")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func TestBackoffAfterFailedDials(t *testing.T) {
	testLink(t, echo, func(t *testing.T, l *pipeListener, c *Client) {
		l.refuse.Store(true)
		callRepeatedly(t, c)
		if n := l.dials.Load(); n > 12 {
			t.Errorf("dialed %d times in 10 s", n)
		}
		if _, err := c.Call(t.Context(), "a", 1, nil); !errors.Is(err, ErrUnreachable) {
			t.Errorf("the call returned %v", err)
		}
		l.refuse.Store(false)
		time.Sleep(maxBackoff)
		if _, err := c.Call(t.Context(), "a", 1, nil); err != nil {
			t.Errorf("after the backoff, the call returned %v", err)
		}
	})
}

func TestBackoffAfterShortLivedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newPipeListener()
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				c.Close()
			}
		}()
		c := NewClient(l.dial, hclog.NewNullLogger())
		callRepeatedly(t, c)
		if n := l.dials.Load(); n > 12 {
			t.Errorf("dialed %d times in 10 s", n)
		}
		l.Close()
		c.Close()
	})
}

func TestLostConnectionIsReplaced(t *testing.T) {
	testLink(t, echo, func(t *testing.T, l *pipeListener, c *Client) {
		var last atomic.Pointer[net.Conn]
		l.wrap = func(c net.Conn) net.Conn { last.Store(&c); return c }
		for i := range 5 {
			if _, err := c.Call(t.Context(), "a", 1, nil); err != nil {
				t.Fatalf("call %d: %v", i, err)
			}
			(*last.Load()).Close()
			synctest.Wait()
		}
		if n := l.dials.Load(); n != 5 {
			t.Errorf("dialed %d times", n)
		}
	})
}

func TestCallAfterClose(t *testing.T) {
	c := NewClient(newPipeListener().dial, hclog.NewNullLogger())
	c.Close()
	if _, err := c.Call(context.Background(), "a", 1, nil); !errors.Is(err, ErrUnreachable) {
		t.Errorf("the call returned %v", err)
	}
}

func TestCloseFailsPendingCalls(t *testing.T) {
	testLink(t, waitForCancel, func(t *testing.T, _ *pipeListener, c *Client) {
		failed := startCall(t.Context(), c, 1)
		synctest.Wait()
		c.Close()
		if err := <-failed; !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("the call returned %v", err)
		}
	})
}
