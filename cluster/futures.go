package cluster

import (
	"context"
	"math"

	"github.com/hashicorp/raft"
)

// Raft's futures have no timeout, and Raft never answers some of them after its shutdown. Therefore each is
// awaited in its own goroutine, which holds one unit of Node.futures. Shutdown takes all units before it stops Raft.
const allFutures = math.MaxInt64

// beginFuture takes the unit for a new request to Raft. It returns false if Shutdown has begun.
func (n *Node) beginFuture() bool { return n.ctx.Err() == nil && n.futures.TryAcquire(1) }

// awaitFuture calls ask, which sends a request to Raft, and waits for the answer until ctx
// ends. ask runs in another goroutine, because it can block too.
func awaitFuture[F raft.Future](ctx context.Context, n *Node, ask func() F) (F, error) {
	type answer struct {
		future F
		err    error
	}

	var none F
	if !n.beginFuture() {
		return none, raft.ErrRaftShutdown
	}

	answered := make(chan answer, 1)
	go func() {
		defer n.futures.Release(1)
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
