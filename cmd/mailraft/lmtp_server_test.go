package main

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"mailraft/deliver/mailbox"

	"github.com/hashicorp/go-hclog"
)

// failingListener is a listener whose Accept always returns err.
type failingListener struct {
	net.Listener
	err error
}

func (l failingListener) Accept() (net.Conn, error) { return nil, l.err }
func (l failingListener) Close() error              { return nil }

func TestLMTPServerExitsWhenListenerFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mailbox.New(mailbox.Options{Dir: t.TempDir(), Host: "test", Logger: hclog.NewNullLogger()})
		want := errors.New("accept failed")
		if err := runLMTPServer(t.Context(), s, failingListener{err: want}); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	})
}
