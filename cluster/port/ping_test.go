package port_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"
)

func TestPingsAreAnsweredAndNotLogged(t *testing.T) {
	var log strings.Builder
	p := porttest.New(t, "mail-a").Open(1, func(c *port.Config) { c.Logger = hclog.New(&hclog.LoggerOptions{Output: &log}) })
	for range 50 {
		if err := port.Ping(t.Context(), p.Addr().String()); err != nil {
			t.Fatal(err)
		}
	}

	p.Close()
	if strings.Contains(log.String(), "EOF") {
		t.Errorf("pings were logged: %s", &log)
	}
	if err := port.Ping(t.Context(), "127.0.0.1:1"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("Ping of a closed port returned %v", err)
	}
}
