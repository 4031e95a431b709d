// Package transport connects Raft to the cluster port. It uses hashicorp/raft's
// NetworkTransport with a stream layer of its own, and avoids three known faults:
//
//   - Heartbeats do not use the fast path (hashicorp/raft #695). There, they change the
//     term while the main loop is running, and two different entries with the same index
//     and term could be committed.
//   - Requests are not pipelined (#612). After a follower has rejected one append, the
//     pipeline may stop for ever although heartbeats continue.
//   - A leadership transfer waits for the peer for one second at most (#696). The leader
//     refuses all entries until that call returns.
//
// Before the first RPC, a Greeter lets both sides check each other. A member that is refused
// there, for example because its log has another history, exchanges no entries and no votes.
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
	rpcTimeout      = 10 * time.Second // for sending a request, the follower's disk, and the answer
	transferTimeout = time.Second      // for the answer of a peer that is asked to become the leader
	idleConnsMax    = 3                // per peer
)

// Transport implements raft.Transport, raft.WithPreVote and raft.WithClose.
type Transport struct {
	*raft.NetworkTransport
	stream *stream
}

// New returns a transport that accepts connections from l, the port's listener for Raft. advertise is the
// text by which other members dial this one.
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
			MaxPool:                 idleConnsMax,
			MaxRPCsInFlight:         1, // disables pipelining
			Timeout:                 rpcTimeout,
			MsgpackUseNewTimeFormat: true,
		}),
		stream: s,
	}
}

// SetHeartbeatHandler ignores the handler, which raft.Transport allows. So the main loop
// receives heartbeats in order, like any other RPC.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// TimeoutNow implements raft.Transport. It asks a peer to become the leader, and waits at most
// transferTimeout. If the peer receives the request later, it starts an election, which is harmless.
func (t *Transport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	type answer struct {
		raft.TimeoutNowResponse
		err error
	}
	done := make(chan answer, 1)
	go func() {
		var a answer
		a.err = t.NetworkTransport.TimeoutNow(id, target, req, &a.TimeoutNowResponse)
		done <- a
	}()
	select {
	case a := <-done:
		*resp = a.TimeoutNowResponse
		return a.err
	case <-time.After(transferTimeout):
		return fmt.Errorf("leadership transfer: no response from %s within %s", target, transferTimeout)
	}
}

// Close closes the listener and all connections. NetworkTransport alone would leave the
// idle and the accepted ones open.
func (t *Transport) Close() error {
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	t.stream.work.Wait()
	if err != nil {
		return fmt.Errorf("close raft transport: %w", err)
	}
	return nil
}
