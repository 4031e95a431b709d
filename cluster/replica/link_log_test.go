package replica

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestWarningsAboutADeadPeerAreRateLimited(t *testing.T) {
	var out strings.Builder
	log := hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Warn})
	synctest.Test(t, func(t *testing.T) {
		newTestCluster(t, 2, nil, func(c *Config) {
			c.Logger = log
			c.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") }
		})
		time.Sleep(time.Hour)
	})

	if n := strings.Count(out.String(), "content connection failed"); n != 12 {
		t.Errorf("got %d warnings in an hour, want 6 from each of two members", n)
	}
}
