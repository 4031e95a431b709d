package transport

import (
	"errors"
	"io"
	"net"
	"testing"

	"github.com/hashicorp/raft"

	"mailraft/cluster/port/porttest"
)

// byteGreeter sends one byte and requires the other side to send the same one.
type byteGreeter byte

func (g byteGreeter) Dialled(c net.Conn) error { return g.exchange(c) }

func (g byteGreeter) Accepted(c net.Conn) error { return g.exchange(c) }

func (g byteGreeter) exchange(c net.Conn) error {
	if _, err := c.Write([]byte{byte(g)}); err != nil {
		return err
	}
	var theirs [1]byte
	if _, err := io.ReadFull(c, theirs[:]); err != nil {
		return err
	}
	if theirs[0] != byte(g) {
		return errors.New("it belongs to another boundary")
	}
	return nil
}

func TestNoRequestWithoutAGreeting(t *testing.T) {
	for _, c := range []struct {
		name    string
		greeter byteGreeter // for the dialing side; the accepting side uses 1
		refused bool
	}{
		{"both accept", 1, false},
		{"one refuses", 2, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := porttest.New(t, "mail-a")
			one, two := newTransport(t, b, 1), newGreetingTransport(t, b.Open(2), c.greeter)
			go respondToVotes(t, one)
			if err := requestVote(two, one); (err != nil) != c.refused {
				t.Errorf("the request returned %v", err)
			}
		})
	}
}

// respondToVotes responds to every request until the test finishes.
func respondToVotes(t *testing.T, tr raft.Transport) {
	for {
		select {
		case rpc := <-tr.Consumer():
			rpc.Respond(&raft.RequestVoteResponse{}, nil)
		case <-t.Context().Done():
			return
		}
	}
}

func requestVote(from, to raft.Transport) error {
	return from.RequestVote("1", to.LocalAddr(), &raft.RequestVoteRequest{Term: 1}, &raft.RequestVoteResponse{})
}
