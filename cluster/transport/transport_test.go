package transport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"
)

var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

func TestMain(m *testing.M) { porttest.Main(m) }

// newTransport returns a transport for member n.
func newTransport(t *testing.T, b *porttest.Boundary, n int) raft.Transport {
	t.Helper()
	return newGreetingTransport(t, b.Open(n), 1)
}

func newGreetingTransport(t *testing.T, p *port.Port, greeter byteGreeter) raft.Transport {
	tr := New(p.Listener(port.Raft), p.Dial, greeter, p.Addr().String(), hclog.NewNullLogger())
	t.Cleanup(func() { tr.Close() })
	return tr
}

// Raft checks for these interfaces at run time, and silently disables pre-vote
// if they're missing.
func TestPreVoteAndCloseAreKept(t *testing.T) {
	tr := newTransport(t, porttest.New(t, "mail-a"), 1)
	if _, ok := tr.(raft.WithPreVote); !ok {
		t.Error("the transport does not implement WithPreVote")
	}
	if _, ok := tr.(raft.WithClose); !ok {
		t.Error("the transport does not implement WithClose")
	}
}

func TestRequestsAreNotPipelined(t *testing.T) {
	tr := newTransport(t, porttest.New(t, "mail-a"), 1)
	if _, err := tr.AppendEntriesPipeline("x", "127.0.0.1:1"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("AppendEntriesPipeline returned %v", err)
	}
}

func TestAdvertisedAddressIsUsed(t *testing.T) {
	p := porttest.New(t, "mail-a").Open(1)
	tr := New(p.Listener(port.Raft), p.Dial, byteGreeter(1), "m1.example:7946", hclog.NewNullLogger())
	defer tr.Close()
	if got := tr.LocalAddr(); got != "m1.example:7946" {
		t.Errorf("the local address is %s", got)
	}
}

// Regression test for hashicorp/raft #695. Heartbeats must reach the consumer
// like any other RPC.
func TestHeartbeatsDoNotUseFastPath(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := newTransport(t, b, 1), newTransport(t, b, 2)
	one.SetHeartbeatHandler(func(rpc raft.RPC) {
		t.Error("the heartbeat handler was called")
		rpc.Respond(&raft.AppendEntriesResponse{}, nil)
	})
	heartbeat := &raft.AppendEntriesRequest{
		ProtocolVersion: 3, ID: []byte("2"), Addr: []byte(two.LocalAddr()),
		Term: 7,
	}
	var resp raft.AppendEntriesResponse
	done := make(chan error, 1)
	go func() { done <- two.AppendEntries("1", one.LocalAddr(), heartbeat, &resp) }()
	select {
	case rpc := <-one.Consumer():
		if req := rpc.Command.(*raft.AppendEntriesRequest); req.Term != 7 {
			t.Errorf("received %+v", req)
		}
		rpc.Respond(&raft.AppendEntriesResponse{Term: 9}, nil)
	case err := <-done:
		t.Fatalf("the heartbeat got a response without reaching the consumer: %v", err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if resp.Term != 9 {
		t.Errorf("got response %+v", resp)
	}
}

// Regression test for hashicorp/raft #696. The leader can't accept entries
// while the TimeoutNow call is in progress.
func TestTransferDoesNotWaitForAFrozenPeer(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := newTransport(t, b, 1), newTransport(t, b, 2)
	req := &raft.TimeoutNowRequest{ProtocolVersion: 3, ID: []byte("2"), Addr: []byte(two.LocalAddr())}
	done := make(chan error, 1)
	transfer := func() { done <- two.TimeoutNow("1", one.LocalAddr(), req, new(raft.TimeoutNowResponse)) }

	// Make a successful call first, so that the second doesn't need to connect. On
	// a busy machine, connecting can take longer than the timeout.
	begun := time.Now()
	for err := errors.ErrUnsupported; err != nil; {
		if time.Since(begun) > time.Minute {
			t.Fatal(err)
		}
		go transfer()
		for running := true; running; {
			select {
			case rpc := <-one.Consumer():
				rpc.Respond(&raft.TimeoutNowResponse{}, nil)
			case err = <-done:
				running = false
			}
		}
	}

	go transfer()
	rpc := <-one.Consumer() // don't respond yet
	select {
	case err := <-done:
		if err == nil {
			t.Error("the call succeeded without a response")
		}
	case <-time.After(rpcTimeout / 2):
		t.Error("the call is still waiting for the peer")
	}
	rpc.Respond(&raft.TimeoutNowResponse{}, nil)
}

func TestCloseDropsIdleConnections(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := newTransport(t, b, 1), newTransport(t, b, 2)
	go respondToVotes(t, one)
	if err := requestVote(two, one); err != nil {
		t.Fatal(err)
	}
	if err := one.(io.Closer).Close(); err != nil {
		t.Fatal(err)
	}
	if err := requestVote(two, one); err == nil {
		t.Error("a request got a response after Close")
	}
	if err := one.(io.Closer).Close(); err != nil {
		t.Errorf("the second Close returned %v", err)
	}
}

func TestInvalidRequestClosesTheConnection(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one := newTransport(t, b, 1)
	c, err := b.Open(2).Dial(context.Background(), string(one.LocalAddr()), port.Raft)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := byteGreeter(1).Dialled(c); err != nil {
		t.Fatal(err)
	}
	c.Write(bytes.Repeat([]byte{0xee}, 100))
	// Copy only returns once the connection has closed, possibly with an error.
	if _, err := io.Copy(io.Discard, c); err != nil && !errors.Is(err, net.ErrClosed) {
		t.Log(err)
	}
}

// Raft receives snapshots in its main loop. If the leader freezes while sending
// one, the receiver must time out and respond to other requests.
func TestFrozenSender(t *testing.T) {
	b := porttest.New(t, "mail-a")
	one, two := newTransport(t, b, 1), newTransport(t, b, 2)
	two.(*Transport).stream.stallTimeout = 200 * time.Millisecond
	snapshot, end := io.Pipe() // no data arrives
	defer end.Close()
	go one.InstallSnapshot("2", two.LocalAddr(), &raft.InstallSnapshotRequest{Term: 1, Size: 1000}, &raft.InstallSnapshotResponse{}, snapshot)
	rpc := <-two.Consumer()
	if _, err := io.Copy(io.Discard, rpc.Reader); err == nil {
		t.Error("an incomplete snapshot was read without an error")
	}
	rpc.Respond(nil, errors.New("cut off"))
	go respondToVotes(t, two)
	if err := requestVote(one, two); err != nil {
		t.Errorf("the next request returned %v", err)
	}
}

// Raft sends one vote request per election and doesn't retry it, so the request
// must reach a running peer even if our idle connections predate its restart.
func TestVoteRequestReachesARestartedPeer(t *testing.T) {
	b := porttest.New(t, "mail-a")
	candidate := newTransport(t, b, 1)
	oldPort := b.Open(2)
	voter := newGreetingTransport(t, oldPort, 1)
	go respondToVotes(t, voter)
	if err := requestVote(candidate, voter); err != nil {
		t.Fatal(err)
	}

	addr := oldPort.Addr().String()
	voter.(io.Closer).Close()
	oldPort.Close()
	restarted := newGreetingTransport(t, b.Open(2, func(c *port.Config) { c.Addr = addr }), 1)
	go respondToVotes(t, restarted)

	if err := requestVote(candidate, restarted); err != nil {
		t.Errorf("vote request to a running peer: %v", err)
	}
}
