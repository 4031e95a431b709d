package link_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"

	"github.com/hashicorp/go-hclog"
)

func TestMain(m *testing.M) { porttest.Main(m) }

// A handler must know which member is calling. Once that member is removed, its
// pending calls are aborted and new ones are rejected.
func TestRemovedMemberCannotCall(t *testing.T) {
	b := porttest.New(t, "mail-a")
	var removed atomic.Bool
	server := b.Open(1, func(c *port.Config) {
		c.Allow = func(pki.Identity, string) error {
			if removed.Load() {
				return errors.New("removed")
			}
			return nil
		}
	})
	caller := b.Open(2)
	const name, wait = 1, 2 // request kinds
	entered, ended := make(chan struct{}, 1), make(chan struct{}, 1)
	h := func(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
		if kind == wait {
			entered <- struct{}{}
			<-ctx.Done()
			ended <- struct{}{}
		}
		return fmt.Appendf(nil, "%s %x %s", peer.Name, uint64(peer.Member), body), nil
	}
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- link.Serve(ctx, server.Listener(port.Link), h) }()
	c := link.NewClient(func(ctx context.Context, addr string) (net.Conn, error) { return caller.Dial(ctx, addr, port.Link) }, hclog.NewNullLogger())

	addr := server.Addr().String()
	got, err := c.Call(t.Context(), addr, name, []byte("hello"))
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != "m2 2 hello" {
		t.Errorf("got response %q", got)
	}
	failed := make(chan error, 1)
	go func() { _, err := c.Call(t.Context(), addr, wait, nil); failed <- err }()
	<-entered
	removed.Store(true)
	server.Drop(func(id pki.Identity) bool { return id.Member == 2 })
	if err := <-failed; !errors.Is(err, link.ErrUnknownOutcome) {
		t.Errorf("the pending call returned %v", err)
	}
	<-ended
	if _, err := c.Call(t.Context(), addr, name, nil); !errors.Is(err, link.ErrUnreachable) || !errors.Is(err, port.ErrRejected) {
		t.Errorf("the next call returned %v", err)
	}
	c.Close()
	stop()
	if err := <-served; err != nil {
		t.Errorf("Serve returned %v", err)
	}
}
