package replica

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

// newShardOfTwo returns a cluster in which a and b form a shard, followed by
// members with the given ranks. Only member a uploads.
func newShardOfTwo(t *testing.T, hook dialHook, suffice func([]mail.MemberID) bool, others ...Rank) *testCluster {
	tc := newTestCluster(t, 2+len(others), hook, func(c *Config) {
		c.MinHolders = func(int) int { return 2 }
		c.NeedsNoStandIn = suffice
	})
	tc.mu.Lock()
	for i, rank := range others {
		tc.peers[2+i].Rank = rank
	}
	tc.mu.Unlock()
	time.Sleep(time.Second) // until the members are connected
	return tc
}

func anyTwo(voters []mail.MemberID) bool { return len(voters) >= 2 }

// membersWith waits for all frames to arrive, then returns the members that
// have the content.
func (tc *testCluster) membersWith(id mail.ContentID) (members []mail.MemberID) {
	synctest.Wait()
	for i, d := range tc.disks {
		if _, ok := d.Stat(id); ok {
			members = append(members, mail.MemberID(i+1))
		}
	}
	return members
}

func TestStandInStoresOnlyWhatTheShardCannot(t *testing.T) {
	withMember4 := func(voters []mail.MemberID) bool { return slices.Contains(voters, 4) }
	for _, c := range []struct {
		name    string
		away    []string
		full    []int // indexes of disks
		suffice func([]mail.MemberID) bool
		want    []mail.MemberID // 3 is in another shard, and 4 is the witness
	}{
		{name: "the shard is well", suffice: anyTwo, want: []mail.MemberID{1, 2}},
		{name: "b is away", away: []string{"b"}, suffice: anyTwo, want: []mail.MemberID{1, 3}},
		{name: "b is full", full: []int{1}, suffice: anyTwo, want: []mail.MemberID{1, 3}},
		{name: "b and c are away", away: []string{"b", "c"}, suffice: anyTwo, want: []mail.MemberID{1, 4}},
		{name: "b and c are full", full: []int{1, 2}, suffice: anyTwo, want: []mail.MemberID{1, 4}},
		{name: "only the witness helps", suffice: withMember4, want: []mail.MemberID{1, 2, 4}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newShardOfTwo(t, unplug(c.away...), c.suffice, OtherShard, Witness)
				for _, i := range c.full {
					tc.disks[i].set(func() { tc.disks[i].full = true })
				}
				for _, size := range []int{100, 300_000} {
					id, b := newID(), randomBytes(size)
					if _, _, _, err := uploadContent(tc.replicas[0], id, b, 50_000); err != nil {
						t.Fatal(err)
					}
					if got := tc.membersWith(id); !slices.Equal(got, c.want) {
						t.Errorf("%d bytes: stored on members %v, want %v", size, got, c.want)
					}
					tc.checkContent(id, b)
				}
			})
		})
	}
}

func TestStandInsShareTheLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, unplug("b"), anyTwo, OtherShard, OtherShard, OtherShard)
		stored := map[mail.MemberID]int{}
		for n := range byte(30) {
			_, _, holders, err := uploadContent(tc.replicas[0], mail.ContentID{15: n}, []byte("text"), 100)
			if err != nil {
				t.Fatal(err)
			}
			stored[holders[1]]++
		}
		for _, id := range []mail.MemberID{3, 4, 5} {
			if stored[id] != 10 {
				t.Errorf("member %s stored %d of 30 uploads", id, stored[id])
			}
		}
	})
}

// Sending the content to the witness takes over a minute, but Close is only
// allowed 20 seconds.
func TestSlowStandInGetsTheContentFromTheFirstByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(from, to string, c net.Conn) (net.Conn, error) {
			return unplug("b")(from, to, &slowConn{c, 500 * time.Millisecond})
		}
		tc := newShardOfTwo(t, slow, anyTwo, Witness)
		if _, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(10<<20), 50_000); err != nil {
			t.Fatal(err)
		}
		if n := tc.replicas[0].count.resends.Load(); n != 0 {
			t.Errorf("the content was resent %d times", n)
		}
	})
}

func TestStandInReplacesAPeerThatFreezesDuringTheUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		frozen := make(chan struct{})
		tc := newShardOfTwo(t, func(_, to string, c net.Conn) (net.Conn, error) {
			if to != "b" {
				return c, nil
			}
			return &freezingConn{Conn: c, frozen: frozen}, nil
		}, anyTwo, Witness)
		id, half := newID(), randomBytes(2<<20)
		u, err := tc.replicas[0].Begin(id)
		if err != nil {
			t.Fatal(err)
		}
		_, before := u.Write(half)
		close(frozen)
		_, after := u.Write(half)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		_, holders, err := u.Close(ctx, 1000)
		if err := errors.Join(before, after, err); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1, 3}) {
			t.Errorf("got holders %v", holders)
		}
		tc.checkContent(id, bytes.Repeat(half, 2))
	})
}

// witnessConn limits writes to 20 Mbit/s, the slowest link supported for a witness.
type witnessConn struct{ net.Conn }

func (c witnessConn) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(len(p)) * 8 * time.Second / 20_000_000)
	return c.Conn.Write(p)
}

// stoppedConn simulates a peer process that stops when frozen is closed. Unlike
// with freezingConn, later writes block.
type stoppedConn struct {
	freezingConn
	unread net.Conn // a pipe that has no reader
}

func (c *stoppedConn) Write(p []byte) (int, error) {
	if c.isFrozen() {
		return c.unread.Write(p)
	}
	return c.Conn.Write(p)
}

func (c *stoppedConn) Close() error { return errors.Join(c.Conn.Close(), c.unread.Close()) }

// Sending the content to the witness takes 13 seconds, so commit-timeout alone
// would be too short.
func TestSlowWitnessReplacesAPartnerThatFreezesDuringALargeUpload(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	const size, commitTimeout = 32 << 20, 10 * time.Second
	b := randomBytes(size)
	for name, frozenAt := range map[string]int{
		"before the first byte":             0,
		"in the middle":                     size / 2,
		"when the rest fits into its queue": size - 200_000,
		"after the last byte":               size,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				frozen := make(chan struct{})
				tc := newShardOfTwo(t, func(from, to string, c net.Conn) (net.Conn, error) {
					if from != "b" && to != "b" {
						return witnessConn{c}, nil
					}
					unread, _ := net.Pipe()
					return &stoppedConn{Conn: c, frozen: frozen, unread: unread}, nil
				}, anyTwo, Witness)
				id := newID()
				u, err := tc.replicas[0].Begin(id)
				if err != nil {
					t.Fatal(err)
				}
				_, before := u.Write(b[:frozenAt])
				close(frozen)
				_, after := u.Write(b[frozenAt:])
				ctx, cancel := context.WithTimeout(t.Context(), commitTimeout+ResendTime(size))
				defer cancel()
				_, holders, err := u.Close(ctx, 1000)
				if err := errors.Join(before, after, err); err != nil {
					t.Fatal(err)
				}
				if !slices.Equal(holders, []mail.MemberID{1, 3}) {
					t.Errorf("got holders %v", holders)
				}
				if n := tc.replicas[0].count.resends.Load(); n != 1 {
					t.Errorf("the content was resent %d times", n)
				}
				tc.checkHolders(id, holders)
				tc.checkContent(id, b)
			})
		})
	}
}

func TestResendReportsCorruptContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, nil, anyTwo, Witness)
		gate := make(chan struct{})
		defer close(gate)
		tc.disks[1].set(func() { tc.disks[1].commitGate = gate }) // forces a resend to the stand-in
		tc.disks[0].set(func() { tc.disks[0].damaged = true })
		reported := make(chan mail.ContentID, 1)
		tc.replicas[0].OnCorruption = func(id mail.ContentID, _ error) {
			select {
			case reported <- id:
			default:
			}
		}

		id := newID()
		if _, _, _, err := uploadContent(tc.replicas[0], id, randomBytes(100), 100); err == nil {
			t.Error("the upload succeeded")
		}
		if len(reported) == 0 || <-reported != id {
			t.Error("the corruption was not reported")
		}
	})
}

func TestStandInReplacesAPeerWhoseDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, nil, anyTwo, Witness)
		gate := make(chan struct{})
		defer close(gate)
		tc.disks[1].set(func() { tc.disks[1].commitGate = gate })
		_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1, 3}) {
			t.Errorf("got holders %v", holders)
		}
	})
}

func TestUploadUsesAStandInThatConnectsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, unplug("b", "c"), anyTwo, Witness)
		time.AfterFunc(2*time.Second, func() { tc.net.setHook(unplug("b")) })
		if _, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100); err != nil {
			t.Error(err)
		}
	})
}

func TestPullTriesOwnShardFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := func(voters []mail.MemberID) bool { return len(voters) == 3 }
		tc := newShardOfTwo(t, nil, all, Witness)
		var contents []mail.Content
		for range 20 {
			c, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
			if err != nil {
				t.Fatal(err)
			}
			contents = append(contents, c)
		}
		synctest.Wait()
		tc.disks[0].set(func() { clear(tc.disks[0].contents) })
		tc.net.setHook(func(_, to string, c net.Conn) (net.Conn, error) {
			if to == "c" {
				t.Error("the witness was contacted")
			}
			return c, nil
		})
		for _, c := range contents {
			if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// When the partner is down and the witness is full, an upload must not wait for
// the partner.
func TestUploadFailsImmediatelyWithoutASecondDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, nil, anyTwo, Witness)
		tc.disks[2].full = true
		tc.replicas[1].Close()
		time.Sleep(2 * downThreshold)
		u, err := tc.replicas[0].Begin(mail.ContentID{1})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, _, err := u.Close(ctx, 1); !errors.Is(err, errTooManyRejections) {
			t.Errorf("got %v, want %v", err, errTooManyRejections)
		}
	})
}

// With reject-message-on-shadow-failure=false, a message should only be left on
// one disk if no stand-in is available.
func TestOptionalShadowUsesAStandInForAFullPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil, func(c *Config) {
			c.MinHolders = func(int) int { return 1 }
			c.NeedsNoStandIn, c.Preferred = anyTwo, anyTwo
		})
		tc.mu.Lock()
		tc.peers[2].Rank = Witness
		tc.mu.Unlock()
		tc.disks[1].set(func() { tc.disks[1].full = true })
		time.Sleep(5 * time.Second)

		_, _, holders, err := uploadContent(tc.replicas[0], newID(), []byte("text"), 100)
		if err != nil || len(holders) != 2 {
			t.Errorf("holders are %v, want this member and the witness; error: %v", holders, err)
		}
	})
}

// throttledConn limits writes to a number of bytes per second that can change.
type throttledConn struct {
	net.Conn
	rate *atomic.Int64
}

func (c throttledConn) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(len(p)) * time.Second / time.Duration(c.rate.Load()))
	return c.Conn.Write(p)
}

// throttle returns a hook that limits the connections to the named members, and
// their rate. Call it before creating the cluster.
func throttle(t *testing.T, bytesPerSecond int64, names ...string) (dialHook, *atomic.Int64) {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // until the last writes have finished
	rate := new(atomic.Int64)
	rate.Store(bytesPerSecond)
	return func(_, to string, c net.Conn) (net.Conn, error) {
		if slices.Contains(names, to) {
			return throttledConn{Conn: c, rate: rate}, nil
		}
		return c, nil
	}, rate
}

// wantHolders makes n concurrent uploads, and checks that each ends up with the
// given holders.
func (tc *testCluster) wantHolders(n, size int, want ...mail.MemberID) {
	tc.t.Helper()
	var uploads sync.WaitGroup
	b := randomBytes(size)
	for range n {
		uploads.Go(func() {
			_, _, holders, err := uploadContent(tc.replicas[0], newID(), b, 50_000)
			if err != nil || !slices.Equal(holders, want) {
				tc.t.Errorf("%d uploads of %d bytes: got holders %v, want %v; error: %v", n, size, holders, want, err)
			}
		})
	}
	uploads.Wait()
}

// The partner's link carries 32 kB/s, as TCP does when many packets are dropped.
func TestStandInReplacesASlowPartner(t *testing.T) {
	for _, c := range []struct{ uploads, size int }{{1, 10 << 20}, {10, 2 << 20}, {1, 500_000}} {
		synctest.Test(t, func(t *testing.T) {
			hook, rate := throttle(t, 32_000, "b")
			tc := newShardOfTwo(t, hook, anyTwo, Witness)
			tc.wantHolders(c.uploads, c.size, 1, 3)
			if sent := tc.replicas[1].count.received.Load(); sent > 256<<10 {
				t.Errorf("%+v: waited until the partner had received %d bytes", c, sent)
			}

			resends := tc.replicas[0].count.resends.Load()
			tc.wantHolders(c.uploads, c.size, 1, 3)
			if tc.replicas[0].count.resends.Load() != resends {
				t.Errorf("%+v: later uploads didn't use the witness from the start", c)
			}

			rate.Store(100 << 20)
			time.Sleep(time.Minute)
			before := tc.replicas[2].count.received.Load()
			tc.wantHolders(c.uploads, c.size, 1, 2)
			if n := tc.replicas[2].count.received.Load() - before; n > 1000 {
				t.Errorf("%+v: the witness received %d bytes after the partner had recovered", c, n)
			}
		})
	}
}

// The clients are much faster than the partner's 100 Mbit/s link.
func TestBusyPartnerIsNotReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hook, _ := throttle(t, 12_500_000, "b")
		tc := newShardOfTwo(t, hook, anyTwo, Witness)
		tc.wantHolders(20, 4<<20, 1, 2)
		if n := tc.replicas[0].count.resends.Load(); n != 0 {
			t.Errorf("the content was resent %d times", n)
		}
	})
}

func TestSlowUplinkOnlyDefersOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hook, _ := throttle(t, 200_000, "b", "c")
		tc := newShardOfTwo(t, hook, anyTwo, Witness)
		b := randomBytes(10 << 20)
		_, _, _, _ = uploadContent(tc.replicas[0], newID(), b, 50_000) // may run out of time
		time.Sleep(5 * time.Minute)
		for _, b := range [][]byte{b[:100], b} { // the small one clears the partner's lagging mark
			if _, _, _, err := uploadContent(tc.replicas[0], newID(), b, 50_000); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestWitnessThatWasOnceSlowCanStandInAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slowPartner, _ := throttle(t, 200_000, "b")
		slowWitness, witnessRate := throttle(t, 200_000, "c")
		tc := newShardOfTwo(t, func(from, to string, c net.Conn) (net.Conn, error) {
			c, _ = slowPartner(from, to, c)
			return slowWitness(from, to, c)
		}, anyTwo, Witness)
		_, _, _, _ = uploadContent(tc.replicas[0], newID(), randomBytes(10<<20), 50_000) // may run out of time
		time.Sleep(time.Minute)

		witnessRate.Store(100 << 20)
		time.Sleep(time.Hour)
		before := tc.replicas[1].count.received.Load()
		tc.wantHolders(1, 10<<20, 1, 3)
		if sent := tc.replicas[1].count.received.Load() - before; sent > 2<<20 {
			t.Errorf("waited until the partner had received %d bytes", sent)
		}
	})
}

func TestSlowPartnerIsKeptIfTheWitnessIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hook, _ := throttle(t, 200_000, "b")
		tc := newTestCluster(t, 3, hook, func(c *Config) {
			c.NeedsNoStandIn = anyTwo
			c.IsDiskFull = func() bool { return c.Self == 3 }
		})
		tc.mu.Lock()
		tc.peers[2].Rank = Witness
		tc.mu.Unlock()
		tc.disks[2].set(func() { tc.disks[2].full = true })
		time.Sleep(2 * time.Second)
		tc.wantHolders(1, 10<<20, 1, 2)
	})
}

// Once the partner is known to lag, uploads don't wait for it, even though it's
// the preferred holder.
func TestHungDiskDelaysOnlyTheFirstUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, nil, anyTwo, Witness)
		tc.replicas[0].Preferred = func(holders []mail.MemberID) bool { return slices.Contains(holders, 2) }
		gate := make(chan struct{})
		tc.disks[1].set(func() { tc.disks[1].commitGate = gate })
		tc.wantHolders(1, 100, 1, 3)

		time.AfterFunc(time.Second, func() { close(gate) })
		tc.wantHolders(1, 100, 1, 3) // member 2 would be a holder if we waited a second
		time.Sleep(2 * time.Second)
	})
}

func TestWitnessReplacesAStandInWhoseDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newShardOfTwo(t, nil, anyTwo, OtherShard, Witness)
		gate := make(chan struct{})
		defer close(gate)
		for _, d := range tc.disks[1:3] {
			d.set(func() { d.commitGate = gate })
		}
		tc.wantHolders(1, 100, 1, 4)
	})
}

func TestPullAvoidsALaggingPartner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hook, _ := throttle(t, 32_000, "b")
		tc := newShardOfTwo(t, hook, anyTwo, Witness)
		tc.wantHolders(1, 500_000, 1, 3)
		b := randomBytes(100)
		c := tc.store(1, b)
		tc.storeAs(2, c, b)
		if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		if tc.disks[1].opens.Load() > 0 {
			t.Error("the content was fetched from the lagging partner")
		}

		time.Sleep(time.Minute)
		c = tc.store(1, b)
		tc.storeAs(2, c, b)
		if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		if tc.disks[1].opens.Load() == 0 {
			t.Error("the partner is still avoided after a quiet minute")
		}
	})
}
