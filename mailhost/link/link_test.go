package link

import (
	"context"
	"errors"
	"net"
	"net/rpc"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

type echo struct{}

func (echo) Repeat(word string, reply *string) error {
	*reply = word
	return nil
}

func TestLinkWaitsForItsPortAndFollowsTheSecret(t *testing.T) {
	linkCheckInterval = time.Millisecond
	squatter, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := Port{Listen: "127.0.0.1", Number: squatter.Addr().(*net.TCPAddr).Port - 2}
	old, changed := Config{Port: port, Secret: "old"}, Config{Port: port, Secret: "new"}

	methods := rpc.NewServer()
	_ = methods.RegisterName("Echo", echo{})
	settings := make(chan Config)
	defer close(settings)
	go Serve(t.Context(), hclog.NewNullLogger(), func(context.Context) (Config, error) { return <-settings, nil }, methods)

	// The second reading begins only after the first one has had its effect.
	use := func(l Config) {
		settings <- l
		settings <- l
	}
	call := func(l Config) error { return l.Call(t.Context(), port.Listen, "Echo.Repeat", "hello", new(string)) }

	use(old)
	squatter.Close()
	use(old)
	if err := call(old); err != nil {
		t.Errorf("after the port has become free: %v", err)
	}

	use(changed)
	if withNew, withOld := call(changed), call(old); withNew != nil || !errors.Is(withOld, ErrSecret) {
		t.Errorf("the new secret gets %v, and the old one %v", withNew, withOld)
	}
}
