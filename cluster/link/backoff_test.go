package link

import (
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
)

// A caller can redial as soon as a connection closes, so two attempts may back
// off at once. This test relies on the race detector.
func TestConcurrentBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClient(nil, hclog.NewNullLogger())
		defer c.Close()

		p := &peer{}
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() { c.backOff(net.ErrClosed, "a", p, make(chan struct{})) })
		}
		wg.Wait()

		if p.backoff != 2*minBackoff {
			t.Errorf("the backoff is %v, want %v", p.backoff, 2*minBackoff)
		}
	})
}
