package cluster

import (
	"context"
	"math"

	"github.com/hashicorp/raft"
)

// allFutures is the capacity of the Node.futures semaphore, which works like a
// WaitGroup with a timeout.
//
// Raft's futures have no timeout, and some never complete once Raft has shut
// down. We therefore wait for each one in its own goroutine, which holds one
// unit of the semaphore. Shutdown acquires the whole capacity to let pending
// calls finish before it stops Raft.
const allFutures = math.MaxInt64

// tryAcquireFuture acquires a unit of n.futures for a new call into Raft, which the
// caller must release. It returns false if the node is shutting down.
func (n *Node) tryAcquireFuture() bool { return n.ctx.Err() == nil && n.futures.TryAcquire(1) }

// awaitFuture runs call, which starts a Raft operation, and waits until the
// returned future completes or ctx is done. Starting an operation can also
// block, so call runs in a separate goroutine.
func awaitFuture[F raft.Future](ctx context.Context, n *Node, call func() F) (F, error) {
	type result struct {
		future F
		err    error
	}

	var zero F
	if !n.tryAcquireFuture() {
		return zero, raft.ErrRaftShutdown
	}

	done := make(chan result, 1)
	go func() {
		defer n.futures.Release(1)
		f := call()
		done <- result{future: f, err: f.Error()}
	}()

	select {
	case r := <-done:
		return r.future, r.err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}
