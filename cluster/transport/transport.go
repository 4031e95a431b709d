// Package transport carries Raft RPCs over the cluster port. [New] returns a
// [Transport], which wraps hashicorp/raft's NetworkTransport with a custom
// stream layer and works around four known upstream bugs:
//
//   - The heartbeat fast path is disabled (hashicorp/raft #695). It changes the
//     term concurrently with the main loop, which could allow two different
//     entries to be committed with the same index and term.
//   - Pipelining is disabled (#612). After a follower rejects an append, the
//     pipeline can stall forever even though heartbeats continue.
//   - A leadership transfer waits at most one second for the peer to respond
//     (#696), because the leader rejects all new entries until that call
//     returns.
//   - Vote requests are retried if they were sent on a dead connection.
//
// Before the first RPC on a connection, a [Greeter] lets the two members check
// each other. If one is rejected, for example because its log has a different
// history, they don't exchange any entries or votes.
package transport

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	rpcTimeout      = 10 * time.Second // covers the request, the follower's disk write and the response
	transferTimeout = time.Second      // how long to wait for a TimeoutNow response
	retryWindow     = time.Second      // a vote request that takes longer to fail isn't retried
	maxIdleConns    = 3                // per peer
)

// Transport implements raft.Transport, raft.WithPreVote and raft.WithClose.
type Transport struct {
	*raft.NetworkTransport
	stream *stream
}

// New returns a Transport that accepts connections from l, the cluster port's
// Raft listener, and opens them with dial. advertise is the address that other
// members use to reach this one.
func New(l net.Listener, dial DialFunc, greeter Greeter, advertise string, logger hclog.Logger) *Transport {
	s := &stream{
		Listener:     l,
		addr:         address(advertise),
		greeter:      greeter,
		dial:         dial,
		logger:       logger,
		ready:        make(chan net.Conn),
		stallTimeout: stallTimeout,
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.work.Go(s.acceptConns)

	return &Transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream:                  s,
			Logger:                  logger,
			MaxPool:                 maxIdleConns,
			MaxRPCsInFlight:         1, // disables pipelining
			Timeout:                 rpcTimeout,
			MsgpackUseNewTimeFormat: true,
		}),
		stream: s,
	}
}

// SetHeartbeatHandler ignores the handler, as raft.Transport permits. This
// disables the fast path, so heartbeats reach the main loop in order like any
// other RPC.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// TimeoutNow implements raft.Transport. It asks a peer to take over as leader,
// and waits at most one second for the response. If the request arrives after
// that, the peer starts an election, which is harmless.
func (t *Transport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	type result struct {
		raft.TimeoutNowResponse
		err error
	}
	done := make(chan result, 1)
	go func() {
		var res result
		res.err = t.NetworkTransport.TimeoutNow(id, target, req, &res.TimeoutNowResponse)
		done <- res
	}()
	select {
	case res := <-done:
		*resp = res.TimeoutNowResponse
		return res.err
	case <-time.After(transferTimeout):
		return fmt.Errorf("leadership transfer: no response from %s within %s", target, transferTimeout)
	}
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return retryStale(func() error { return t.NetworkTransport.RequestVote(id, target, req, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return retryStale(func() error { return t.NetworkTransport.RequestPreVote(id, target, req, resp) })
}

// retryStale retries an idempotent RPC until it has been tried on a new
// connection. A follower never uses its pooled connections, so it doesn't notice
// when they die in a peer's restart. Each failure discards one, and would
// otherwise cost an election round.
func retryStale(rpc func() error) error {
	began := time.Now()
	for retries := 0; ; retries++ {
		err := rpc()
		if err == nil || retries == maxIdleConns || time.Since(began) > retryWindow {
			return err
		}
	}
}

// Close closes the listener and all connections, including the idle and
// incoming ones that NetworkTransport.Close would leave open.
func (t *Transport) Close() error {
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	t.stream.work.Wait()
	if err != nil {
		return fmt.Errorf("close raft transport: %w", err)
	}
	return nil
}
