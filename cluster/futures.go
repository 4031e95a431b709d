package cluster

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// pendingFutures counts the requests that Raft has not answered. Raft's futures have no
// timeout, and Raft never answers some of them after its shutdown. Therefore each is
// awaited in its own goroutine, and Shutdown waits for these before it stops Raft.
type pendingFutures struct {
	mu      sync.Mutex
	n       int
	stopped bool
	idle    chan struct{} // closed when no request is pending; set by stop
}

// begin counts a new request. It returns false after stop.
func (f *pendingFutures) begin() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stopped {
		return false
	}
	f.n++
	return true
}

func (f *pendingFutures) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.n--
	if f.n == 0 && f.stopped {
		close(f.idle)
	}
}

// stop prevents new requests and waits for the pending ones.
func (f *pendingFutures) stop(ctx context.Context) error {
	f.mu.Lock()
	if !f.stopped {
		f.stopped = true
		f.idle = make(chan struct{})
		if f.n == 0 {
			close(f.idle)
		}
	}
	idle := f.idle
	f.mu.Unlock()
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitFuture calls ask, which sends a request to Raft, and waits for the answer until ctx
// ends. ask runs in another goroutine, because it can block too.
func awaitFuture[F raft.Future](ctx context.Context, n *Node, ask func() F) (F, error) {
	type answer struct {
		future F
		err    error
	}
	var none F
	if !n.futures.begin() {
		return none, raft.ErrRaftShutdown
	}
	answered := make(chan answer, 1)
	go func() {
		defer n.futures.end()
		f := ask()
		answered <- answer{future: f, err: f.Error()}
	}()
	select {
	case a := <-answered:
		return a.future, a.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
