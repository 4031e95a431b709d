package replica

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// replaceB shuts down member b and impersonates it on the next connection,
// sending a hello with the given ID and then calling serve.
func (tc *testCluster) replaceB(id mail.MemberID, serve func(net.Conn, *decoder)) {
	tc.replicas[1].Close()
	go func() {
		c := <-tc.net.accepted["b"]
		defer c.Close()
		d := newDecoder(c, maxFrame)
		h, err := d.readHello()
		if err != nil {
			return
		}
		c.Write(hello{version: version, role: h.role, from: id, to: h.from}.frame().append(nil))
		serve(c, d)
	}()
}

func TestInvalidAckDoesNotCount(t *testing.T) {
	for _, test := range []struct {
		name     string
		tooEarly bool // the peer responds to BEGIN instead of END
		change   func(*frame)
	}{
		{"wrong checksum", false, func(f *frame) { f.sum++ }},
		{"wrong size", false, func(f *frame) { f.size++ }},
		{"before the end", true, func(f *frame) { f.size, f.sum = 0, 0 }},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 2, nil)
				synctest.Wait()
				tc.replaceB(2, func(c net.Conn, d *decoder) {
					for {
						f, err := d.next()
						if err != nil {
							return
						}
						if f.kind == kindBegin && !test.tooEarly || f.kind == kindData || f.kind == kindPing {
							continue
						}
						f.kind, f.data = kindAck, nil
						test.change(&f)
						c.Write(f.append(nil))
					}
				})
				time.Sleep(5 * time.Second)
				for _, size := range []int{100, 100_000} {
					u, err := tc.replicas[0].Begin(newID())
					if err != nil {
						t.Fatal(err)
					}
					u.Write(randomBytes(size))
					synctest.Wait()
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					if _, _, err = u.Close(ctx, 1); !errors.Is(err, ErrNoMajority) {
						t.Errorf("%d bytes: Close returned %v", size, err)
					}
					if slices.Contains(u.Holders(), 2) {
						t.Errorf("%d bytes: the peer is listed as a holder", size)
					}
				}
			})
		})
	}
}

func TestResendToBusyPeerBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil)
		synctest.Wait()
		tc.replaceB(2, func(c net.Conn, d *decoder) {
			for rejected := 0; rejected < 100; {
				f, err := d.next()
				if err != nil {
					return
				}
				if f.kind == kindPut || f.kind == kindEnd {
					rejected++
					c.Write(frame{kind: kindNack, id: f.id, reason: reasonBusy}.append(nil))
				}
			}
		})
		time.Sleep(5 * time.Second)

		u, err := tc.replicas[0].Begin(newID())
		if err != nil {
			t.Fatal(err)
		}
		u.Write(randomBytes(100))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := u.Close(ctx, 1); !errors.Is(err, ErrNoMajority) {
			t.Errorf("Close returned %v", err)
		}
		if n := tc.replicas[0].count.resends.Load(); n < 2 || n > 11 {
			t.Errorf("the content was resent %d times, want 2 to 11", n)
		}
	})
}

func TestWrongMemberAtAddressIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil)
		synctest.Wait()
		closed := make(chan bool, 1)
		tc.replaceB(8, func(c net.Conn, d *decoder) {
			_, err := d.next()
			closed <- err != nil
		})
		if !<-closed {
			t.Error("member 8 received a frame that was meant for member 2")
		}
	})
}

func TestMemberWithWrongIDIsExcluded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		tc.mu.Lock()
		tc.peers[1].ID = 77 // only in the state; member b keeps its old ID
		tc.mu.Unlock()
		time.Sleep(5 * time.Second)
		_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(10), 10)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1, 3}) {
			t.Errorf("got holders %v", holders)
		}
		for _, p := range tc.replicas[0].Stats().Peers {
			if p.ID != 3 && p.Connected {
				t.Errorf("member %s is connected", p.ID)
			}
		}
	})
}

func TestPeerWithWrongCertificateIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil, func(c *Config) {
			c.PeerOf = func(net.Conn) (mail.MemberID, bool) { return 9, true }
		})
		time.Sleep(time.Second)
		if tc.replicas[0].Stats().Peers[0].Connected {
			t.Error("the peer is connected")
		}
	})
}

// bufferedConn accepts writes immediately and sends them in the background,
// like a TCP connection.
type bufferedConn struct {
	net.Conn
	writes chan []byte
}

func newBufferedConn(c net.Conn) net.Conn {
	b := &bufferedConn{c, make(chan []byte, 1000)}
	go func() {
		for p := range b.writes {
			if _, err := b.Conn.Write(p); err != nil {
				return
			}
		}
	}()
	return b
}

func (c *bufferedConn) Write(p []byte) (int, error)      { c.writes <- slices.Clone(p); return len(p), nil }
func (c *bufferedConn) SetWriteDeadline(time.Time) error { return nil }

// Writes to the connection never block, so missing pings are the only sign that
// the peer's disk has hung.
func TestPeerWithHangingDiskIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, wrapFirst(newBufferedConn))
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[1].set(func() { tc.disks[1].writeGate = gate })
		if _, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100); err != nil {
			t.Fatal(err)
		}
		time.Sleep(9 * time.Second)
		if tc.replicas[0].count.redials.Load() == 0 {
			t.Error("the connection is still open")
		}
		close(gate)
		time.Sleep(10 * time.Second)
	})
}

func TestSlowPeerHasNoGraceUntilItsQueueIsHalfEmpty(t *testing.T) {
	r := &Replica{MaxQueueBytes: 4 * smallSize, MaxUploadQueueBytes: 1 << 30}
	s := &session{link: &peerLink{replica: r}, queued: make(chan struct{}, 1)}
	to := &target{wake: make(chan struct{}, 1)}
	b := newSmallBuffer()
	for range 4 {
		if s.queueData(to, b) != frameQueued {
			t.Fatal("the queue filled up too early")
		}
	}
	if s.queueData(to, b) != queueFull {
		t.Fatal("the queue has no limit")
	}
	if s.markOrCheckSlow(false) {
		t.Fatal("the peer was marked slow before any upload exhausted its grace period")
	}
	if !s.markOrCheckSlow(true) {
		t.Fatal("the peer wasn't marked slow after an upload exhausted its grace period")
	}
	items := s.takeQueue(nil)
	for i, want := range []bool{true, false, false, false} {
		s.releaseFrames(items[i : i+1])
		if s.markOrCheckSlow(false) != want {
			t.Errorf("%d of 4 frames written: markOrCheckSlow returned %v", i+1, !want)
		}
	}
	select {
	case <-to.wake:
	default:
		t.Error("the target wasn't woken when space became available")
	}
}
