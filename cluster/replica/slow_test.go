package replica

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func smallQueues(c *Config) { c.MaxQueueBytes, c.MaxUploadQueueBytes = 1<<20, 256<<10 }

func TestSlowPeerIsLeftOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil, smallQueues)
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[2].set(func() { tc.disks[2].writeGate = gate })
		id, b := newID(), randomBytes(3<<20)
		_, u, holders, err := uploadContent(tc.replicas[0], id, b, 50_000)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1, 2}) {
			t.Errorf("got holders %v", holders)
		}
		s := tc.replicas[0].Stats()
		if s.Dropped != 1 {
			t.Errorf("dropped %d peers", s.Dropped)
		}
		if n := s.Peers[1].QueuedBytes; n > 1<<20 {
			t.Errorf("%d bytes are queued for the slow peer", n)
		}
		close(gate)
		synctest.Wait()
		if got := u.Holders(); len(got) != 2 {
			t.Errorf("eventually got holders %v", got)
		}
		tc.checkNoWriters()
		tc.checkContent(id, b)

		_, u, _, err = uploadContent(tc.replicas[0], newID(), b, 50_000)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := u.Holders(); len(got) != 3 {
			t.Errorf("next upload: got holders %v", got)
		}
	})
}

// The client is faster than both peers.
func TestPeersOfEqualSpeedAreNotLeftOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(_, _ string, c net.Conn) (net.Conn, error) { return &slowConn{c, time.Millisecond}, nil }
		tc := newTestCluster(t, 3, slow, smallQueues)
		time.Sleep(time.Second)
		_, u, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(3<<20), 50_000)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if got := u.Holders(); len(got) != 3 {
			t.Errorf("got holders %v", got)
		}
		if tc.replicas[0].count.waits.Load() == 0 {
			t.Error("the client was not slowed down")
		}
	})
}

// slowConn delays each write.
type slowConn struct {
	net.Conn
	delay time.Duration
}

func (c *slowConn) Write(p []byte) (int, error) {
	time.Sleep(c.delay)
	return c.Conn.Write(p)
}

func TestUploadWaitsForASlowPeerThatIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, unplug("b"), smallQueues)
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[2].set(func() { tc.disks[2].writeGate = gate })
		id, b := newID(), randomBytes(3<<20)
		done := make(chan error)
		go func() {
			_, _, _, err := uploadContent(tc.replicas[0], id, b, 50_000)
			done <- err
		}()
		time.Sleep(3 * time.Second)
		select {
		case err := <-done:
			t.Fatalf("the upload finished without the peer: %v", err)
		default:
		}
		close(gate)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		tc.checkContent(id, b)
	})
}

func TestFrozenPeerDoesNotDelayAnUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		frozen := make(chan struct{})
		tc := newTestCluster(t, 3, func(from, to string, c net.Conn) (net.Conn, error) {
			if to != "c" {
				return c, nil
			}
			return &freezingConn{Conn: c, frozen: frozen}, nil
		})
		time.Sleep(time.Second)
		close(frozen)
		begun := time.Now()
		_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(20<<20), 50_000)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1, 2}) {
			t.Errorf("got holders %v", holders)
		}
		if d := time.Since(begun); d != 0 {
			t.Errorf("the upload waited %s", d)
		}
		if !tc.replicas[0].Stats().Peers[1].Connected {
			t.Error("the frozen peer was disconnected immediately")
		}
		time.Sleep(7 * time.Second)
		peers := tc.replicas[0].Stats().Peers
		if peers[1].Connected {
			t.Error("the frozen peer is still connected")
		}
		if !peers[0].Connected {
			t.Error("the other peer is not connected")
		}
	})
}

// freezingConn simulates a peer that freezes when frozen is closed. Writes
// still succeed, as if buffered by the kernel, but no data gets through.
type freezingConn struct {
	net.Conn
	frozen chan struct{}
}

func (c *freezingConn) isFrozen() bool {
	select {
	case <-c.frozen:
		return true
	default:
		return false
	}
}

func (c *freezingConn) Write(p []byte) (int, error) {
	if !c.isFrozen() {
		return c.Conn.Write(p)
	}
	return len(p), nil
}

func (c *freezingConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil || !c.isFrozen() {
			return n, err
		}
	}
}

func TestIdleConnectionStaysOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		time.Sleep(time.Hour)
		for i, r := range tc.replicas {
			s := r.Stats()
			if n := r.count.redials.Load(); n > 3 { // a few at startup, before all members are listening
				t.Errorf("member %d reconnected %d times", i+1, n)
			}
			if !s.Peers[0].Connected || !s.Peers[1].Connected {
				t.Errorf("member %d is not connected to both peers", i+1)
			}
		}
	})
}

func TestPeerReconnectsWhenItsDiskWorksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[2].set(func() { tc.disks[2].writeGate = gate })
		if _, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100); err != nil {
			t.Fatal(err)
		}
		time.Sleep(8 * time.Second)
		if tc.replicas[0].count.redials.Load() == 0 {
			t.Error("the connection to the peer is still open")
		}
		close(gate)
		time.Sleep(10 * time.Second)
		if !tc.replicas[0].Stats().Peers[1].Connected {
			t.Error("the peer didn't reconnect")
		}
	})
}

// Clients that send large messages slowly use up the peers' limit on open
// uploads. A new message must still be accepted immediately, and the slow ones
// once they complete.
func TestSlowUploadsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil, func(c *Config) { c.MaxOpenUploads = 8 })
		waitConnected(t, tc.replicas[0])
		b := randomBytes(3 * largeSize)
		var slow []*Upload
		for range 20 {
			u, err := tc.replicas[0].Begin(newID())
			if err != nil {
				t.Fatal(err)
			}
			if _, err = u.Write(b[:2*largeSize]); err != nil {
				t.Fatal(err)
			}
			slow = append(slow, u)
		}
		synctest.Wait()
		begun := time.Now()
		_, _, holders, err := uploadContent(tc.replicas[0], newID(), b, largeSize)
		if err != nil {
			t.Errorf("another upload: %v", err)
		}
		if len(holders) < 2 {
			t.Errorf("another upload: got holders %v", holders)
		}
		if d := time.Since(begun); d != 0 {
			t.Errorf("another upload waited %s", d)
		}
		for _, u := range slow {
			if _, err := u.Write(b[2*largeSize:]); err != nil {
				t.Errorf("Write of a slow upload: %v", err)
				continue
			}
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			_, holders, err := u.Close(ctx, 1000)
			cancel()
			if err != nil {
				t.Errorf("Close of a slow upload: %v", err)
			}
			if len(holders) < 2 {
				t.Errorf("slow upload: got holders %v", holders)
			}
		}
	})
}
