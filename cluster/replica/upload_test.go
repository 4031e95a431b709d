package replica

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func TestAllMembersGetTheSameBytes(t *testing.T) {
	first, next := smallSize-maxHeaderSize, largeSize-maxHeaderSize
	sizes := []int{0, 1, 1000, first - 1, first, first + 1, first + next, first + next + 1, 1 << 20}
	for _, size := range sizes {
		for _, writeSize := range []int{997, 32 << 10} {
			t.Run(fmt.Sprint(size, "/", writeSize), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					tc := newTestCluster(t, 3, nil)
					synctest.Wait()
					id, b := newID(), randomBytes(size)
					c, u, holders, err := uploadContent(tc.replicas[0], id, b, writeSize)
					if err != nil {
						t.Fatal(err)
					}
					if c.Size != int64(size) {
						t.Errorf("got size %d", c.Size)
					}
					if len(holders) < 2 {
						t.Errorf("Close returned holders %v", holders)
					}
					synctest.Wait()
					if got := u.Holders(); !slices.Equal(got, []mail.MemberID{1, 2, 3}) {
						t.Fatalf("eventually got holders %v", got)
					}
					tc.checkContent(id, b)
					tc.checkNoWriters()
					for i, d := range tc.disks {
						if got := d.contents[id].Content; got != c {
							t.Errorf("member %d has %+v, want %+v", i+1, got, c)
						}
					}
				})
			})
		}
	}
}

func TestUploadWithContentStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		defer s.Close()
		tc := newTestCluster(t, 3, nil)
		defer tc.close()
		// Replace member c with one that has a real content store.
		c := tc.peers[2]
		tc.mu.Lock()
		tc.peers = tc.peers[:2]
		tc.mu.Unlock()
		tc.replicas[2].Close()
		r := newReplica(Config{Self: c.ID, Disk: NewDisk(s), Dial: tc.net.dialFrom("c"), Peers: func() []Peer { return tc.peersOf(2) }})
		defer r.Close()
		go r.Serve(tc.listener("c"))
		tc.mu.Lock()
		tc.peers = append(tc.peers, c)
		tc.mu.Unlock()
		time.Sleep(10 * time.Second)
		for _, size := range []int{0, 3000, 75_000, 1_000_000} {
			b := randomBytes(size)
			received, in, _, err := uploadContent(tc.replicas[0], newID(), b, 10_000)
			if err != nil {
				t.Fatal(err)
			}
			sent, out, _, err := uploadContent(r, newID(), b, 10_000)
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if len(in.Holders()) != 3 || len(out.Holders()) != 3 {
				t.Fatalf("%d bytes: got holders %v and %v", size, in.Holders(), out.Holders())
			}
			tc.checkContent(sent.ID, b)
			checkStored(t, s, sent, b)
			checkStored(t, s, received, b)
		}
		if _, err := NewDisk(s).Open(newID()); !errors.Is(err, ErrNotFound) {
			t.Errorf("Open of unknown content returned %v", err)
		}
	})
}

func TestWriteFailsWithoutMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, unplug("b", "c"))
		synctest.Wait()
		begun := time.Now()
		_, u, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(1<<20), 50_000)
		var e *NoMajority
		if !errors.Is(err, ErrNoMajority) || !errors.As(err, &e) {
			t.Fatalf("Write returned %v", err)
		}
		if len(e.Missing) != 2 || e.Missing[0].Name != "b" {
			t.Errorf("got missing voters %+v", e.Missing)
		}
		if d := time.Since(begun); d != 30*time.Second {
			t.Errorf("Write waited %s", d)
		}
		if _, err := u.Write([]byte("x")); !errors.Is(err, ErrNoMajority) {
			t.Errorf("the next Write returned %v", err)
		}
		if _, _, err := u.Close(t.Context(), 0); !errors.Is(err, ErrNoMajority) {
			t.Errorf("Close returned %v", err)
		}
		u.Abort()
		tc.checkNoWriters()
	})
}

func TestCloseNamesTheMissingVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, unplug("b", "c"))
		synctest.Wait()
		c, u, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
		var e *NoMajority
		if !errors.As(err, &e) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Close returned %v", err)
		}
		if want := "too few voters have the content; missing: b (not connected), c (not connected)"; e.Error() != want {
			t.Errorf("got error %q, want %q", e, want)
		}
		if c.Size != 100 {
			t.Errorf("got size %d", c.Size)
		}
		if !slices.Equal(holders, []mail.MemberID{1}) || !slices.Equal(e.Holders, holders) {
			t.Errorf("got holders %v, and %v in the error", holders, e.Holders)
		}
		u.Abort()
	})
}

func TestUploadWithFullDisks(t *testing.T) {
	for _, size := range []int{100, 500_000} {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 3, nil)
			synctest.Wait()
			tc.disks[1].set(func() { tc.disks[1].full = true })
			_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(size), 1000)
			if err != nil {
				t.Fatalf("%d bytes, one full disk: %v", size, err)
			}
			if !slices.Equal(holders, []mail.MemberID{1, 3}) {
				t.Errorf("%d bytes, one full disk: got holders %v", size, holders)
			}
			tc.disks[2].set(func() { tc.disks[2].full = true })
			begun := time.Now()
			if _, _, _, err = uploadContent(tc.replicas[0], newID(), randomBytes(size), 1000); !errors.Is(err, ErrNoMajority) {
				t.Errorf("%d bytes, two full disks: got error %v", size, err)
			}
			if d := time.Since(begun); d != 0 {
				t.Errorf("%d bytes, two full disks: the upload waited %s", size, d)
			}
			tc.disks[0].set(func() { tc.disks[0].full = true })
			if _, err := tc.replicas[0].Begin(newID()); !errors.Is(err, ErrFull) {
				t.Errorf("local disk full: Begin returned %v", err)
			}
		})
	}
}

func TestUploadFailsIfLocalDiskFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		errBroken := errors.New("broken")
		tc.disks[0].set(func() { tc.disks[0].commitErr = errBroken })
		_, _, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
		if !errors.Is(err, errBroken) {
			t.Errorf("got error %v", err)
		}
		if errors.Is(err, ErrNoMajority) {
			t.Errorf("the error blames the peers: %v", err)
		}
	})
}

func TestAbortDiscardsTheContentEverywhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		id := newID()
		u, err := tc.replicas[0].Begin(id)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tc.replicas[0].Begin(id); !errors.Is(err, ErrExists) {
			t.Errorf("a second Begin returned %v", err)
		}
		u.Write(randomBytes(200_000))
		synctest.Wait()
		if tc.disks[1].openWriters() != 1 {
			t.Fatal("the peer received nothing before Close")
		}
		u.Abort()
		u.Abort() // must be a no-op
		synctest.Wait()
		tc.checkNoWriters()
		if _, _, _, err := uploadContent(tc.replicas[0], id, randomBytes(10), 10); err != nil {
			t.Errorf("another upload with the same id: %v", err)
		}
		synctest.Wait()
		if n := tc.replicas[1].incomingUploads.Load(); n != 0 {
			t.Errorf("%d uploads are open", n)
		}
	})
}

func TestOnlyVotersCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 5, nil)
		synctest.Wait()
		tc.setVoter(3, false)
		tc.setVoter(4, false)
		tc.disks[1].set(func() { tc.disks[1].full = true })
		tc.disks[2].set(func() { tc.disks[2].full = true })
		// Three of five members get the content, but only one of three voters.
		_, u, _, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
		if !errors.Is(err, ErrNoMajority) {
			t.Fatalf("got error %v", err)
		}
		synctest.Wait()
		if got := u.Holders(); len(got) != 3 {
			t.Errorf("got holders %v", got)
		}
	})
}

func TestVotersAtTheTimeOfCloseCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 5, nil)
		synctest.Wait()
		tc.setVoter(3, false)
		tc.setVoter(4, false)
		tc.disks[1].set(func() { tc.disks[1].full = true })
		tc.disks[2].set(func() { tc.disks[2].full = true })
		u, err := tc.replicas[0].Begin(newID())
		if err != nil {
			t.Fatal(err)
		}
		u.Write(randomBytes(1000))
		tc.setVoter(1, false)
		tc.setVoter(2, false)
		tc.setVoter(3, true)
		_, holders, err := u.Close(t.Context(), 5)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Contains(holders, 4) {
			t.Errorf("the new voter is missing from holders %v", holders)
		}
	})
}

func TestUploadOfSingleMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 1, nil)
		_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(500_000), 9999)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(holders, []mail.MemberID{1}) {
			t.Errorf("got holders %v", holders)
		}
	})
}

func TestCloseWaitsForExtraHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil, func(c *Config) {
			c.Preferred = func(holders []mail.MemberID) bool { return slices.Contains(holders, 3) }
		})
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[2].set(func() { tc.disks[2].commitGate = gate })
		upload := func(wantHolders int, wantTime time.Duration) {
			t.Helper()
			begun := time.Now()
			_, _, holders, err := uploadContent(tc.replicas[0], newID(), randomBytes(100), 100)
			if err != nil {
				t.Fatal(err)
			}
			if len(holders) != wantHolders {
				t.Errorf("got holders %v, want %d", holders, wantHolders)
			}
			if d := time.Since(begun); d != wantTime {
				t.Errorf("Close waited %s, want %s", d, wantTime)
			}
		}
		upload(2, 2*time.Second)
		go func() { time.Sleep(time.Second); gate <- struct{}{}; gate <- struct{}{} }()
		upload(3, time.Second)
	})
}

func TestMemoryOfALargeUploadIsLimited(t *testing.T) {
	tc := newTestCluster(t, 3, nil)
	for _, d := range tc.disks {
		d.discard = true
	}
	waitConnected(t, tc.replicas...)
	var before, now runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	u, err := tc.replicas[0].Begin(newID())
	if err != nil {
		t.Fatal(err)
	}
	piece, peak := randomBytes(32<<10), uint64(0)
	for i := range 150 << 20 / len(piece) {
		if _, err := u.Write(piece); err != nil {
			t.Fatal(err)
		}
		if i%256 == 0 {
			runtime.ReadMemStats(&now)
			peak = max(peak, now.HeapAlloc)
		}
	}
	if _, _, err := u.Close(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	if grown := int64(peak) - int64(before.HeapAlloc); grown > 24<<20 {
		t.Errorf("the heap grew by %d KiB", grown>>10)
	}
}

func waitConnected(t testing.TB, rs ...*Replica) {
	for _, r := range rs {
		for _, p := range r.Peers() {
			if _, err := r.linkTo(p).waitSession(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
}
