package sshlink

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

func TestLinkWaitsForItsPortAndReloadsTheSecret(t *testing.T) {
	reloadInterval = time.Millisecond
	squatter, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := Port{BindAddr: "127.0.0.1", Number: squatter.Addr().(*net.TCPAddr).Port - 1}
	old, changed := Config{Port: port, Secret: "old"}, Config{Port: port, Secret: "new"}

	methods := rpc.NewServer()
	_ = methods.RegisterName("Echo", echo{})
	settings := make(chan Config)
	defer close(settings)
	read := func(context.Context) (Config, error) { return <-settings, nil }
	go Server{Logger: hclog.NewNullLogger(), ReadConfig: read, Methods: methods}.Serve(t.Context())

	// The server only reads its configuration again after applying the previous one.
	use := func(l Config) {
		settings <- l
		settings <- l
	}
	call := func(l Config) error { return l.Call(t.Context(), port.BindAddr, "Echo.Repeat", "hello", new(string)) }

	use(old)
	squatter.Close()
	use(old)
	if err := call(old); err != nil {
		t.Errorf("call after the port was freed: %v", err)
	}

	use(changed)
	if withNew, withOld := call(changed), call(old); withNew != nil || !errors.Is(withOld, ErrSecret) {
		t.Errorf("got %v with the new secret and %v with the old one, want nil and ErrSecret", withNew, withOld)
	}
}

func TestLinkRespondsOnlyOnDovecotsAddresses(t *testing.T) {
	answersOnLoopback := map[string]bool{
		"*, ::": true, "*": true, "192.0.2.11 127.0.0.1": true, "localhost": true,
		"192.0.2.11, 127.0.0.2": false, "[::]": false,
	}
	for addresses, want := range answersOnLoopback {
		probe, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		probe.Close()

		port := Port{BindAddr: "127.0.0.1", Number: probe.Addr().(*net.TCPAddr).Port - 1}
		c := Config{Port: port, Secret: "secret", AllowedLocalAddrs: addresses}
		stop, err := Server{}.listen(c)
		if err != nil {
			t.Fatal(err)
		}

		conn, err := c.Dial(t.Context(), "127.0.0.1")
		if (err == nil) != want {
			t.Errorf("listen = %s: unexpected result for a loopback client: %v", addresses, err)
		}
		if err == nil {
			conn.Close()
		}
		stop()
	}
}
