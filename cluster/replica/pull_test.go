package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"

	"mailraft/internal/mail"
	"mailraft/store/content"
)

// store writes b directly to a member's disk, bypassing the upload.
func (tc *testCluster) store(member int, b []byte) mail.Content {
	c := mail.Content{ID: newID(), Size: int64(len(b)), Sum: xxhash.Sum64(b), NotAfter: 77}
	tc.storeAs(member, c, b)
	return c
}

func (tc *testCluster) storeAs(member int, c mail.Content, b []byte) {
	d := tc.disks[member]
	d.set(func() { d.contents[c.ID] = storedContent{c, b} })
}

// idleConns returns the number of idle pull connections from member a to member b.
func (tc *testCluster) idleConns() int {
	l := tc.replicas[0].linkTo(tc.peers[1])
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.idlePullConns)
}

func TestPullStoresTheContent(t *testing.T) {
	first := largeSize - maxHeaderSize
	for _, size := range []int{0, 1, first - 1, first, first + 1, 3 * first, 1 << 20} {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 3, nil)
			synctest.Wait()
			b := randomBytes(size)
			c := tc.store(2, b)
			for range 2 { // the second time, it's already stored
				if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
					t.Fatalf("%d bytes: %v", size, err)
				}
			}
			tc.checkContent(c.ID, b)
			if got, _ := tc.disks[0].Stat(c.ID); got != c {
				t.Errorf("%d bytes: stored %+v, want %+v", size, got, c)
			}
			tc.checkNoWriters()
		})
	}
}

func TestPullTakesAnUnknownNotAfterFromThePeer(t *testing.T) {
	for _, size := range []int{1, 1 << 20} {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 2, nil)
			synctest.Wait()
			c := tc.store(1, randomBytes(size))
			want := c
			want.NotAfter = 0
			if err := tc.replicas[0].Pull(t.Context(), want); err != nil {
				t.Fatalf("%d bytes: %v", size, err)
			}
			if got, _ := tc.disks[0].Stat(c.ID); got != c {
				t.Errorf("%d bytes: stored %+v, want %+v", size, got, c)
			}
		})
	}
}

func TestPullTriesTheNextPeer(t *testing.T) {
	b := randomBytes(300_000)
	for _, test := range []struct {
		name    string
		prepare func(tc *testCluster, c mail.Content) // makes the first peer unusable
		damaged bool
	}{
		{"content is missing", func(*testCluster, mail.Content) {}, false},
		{"content is damaged", func(tc *testCluster, c mail.Content) { tc.storeAs(1, c, b); tc.disks[1].damaged = true }, true},
		{"too few bytes", func(tc *testCluster, c mail.Content) { tc.storeAs(1, c, randomBytes(299_999)) }, false},
		{"too many bytes", func(tc *testCluster, c mail.Content) { tc.storeAs(1, c, randomBytes(700_000)) }, false},
		{"other checksum", func(tc *testCluster, c mail.Content) { d := c; d.Sum++; tc.storeAs(1, d, b) }, false},
		{"not connected", func(tc *testCluster, c mail.Content) { tc.replicas[1].Close() }, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 3, nil)
				synctest.Wait()
				var reported sync.Map
				tc.replicas[1].OnCorruption = func(id mail.ContentID, err error) { reported.Store(id, err) }
				c := tc.store(2, b)
				test.prepare(tc, c)
				own := tc.disks[0]
				for range 24 { // peers are tried in random order
					if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
						t.Fatal(err)
					}
					tc.checkFirstMember(c.ID, b)
					own.set(func() { delete(own.contents, c.ID) })
				}
				tc.checkNoWriters()
				if _, ok := reported.Load(c.ID); ok != test.damaged {
					t.Errorf("corruption reported = %v, want %v", ok, test.damaged)
				}
			})
		})
	}
}

// checkFirstMember fails the test unless the first member has exactly these bytes.
func (tc *testCluster) checkFirstMember(id mail.ContentID, want []byte) {
	tc.t.Helper()
	d := tc.disks[0]
	d.mu.Lock()
	defer d.mu.Unlock()
	if !bytes.Equal(d.contents[id].data, want) {
		tc.t.Error("member 1 committed the wrong bytes")
	}
}

func TestPullErrors(t *testing.T) {
	errBroken := errors.New("broken")
	for _, test := range []struct {
		name    string
		prepare func(tc *testCluster, c mail.Content)
		want    error
	}{
		{"missing everywhere", func(tc *testCluster, c mail.Content) { clear(tc.disks[1].contents) }, ErrNotFound},
		{"damaged at the only holder", func(tc *testCluster, c mail.Content) { tc.disks[1].damaged = true }, ErrDamaged},
		{"own disk is full", func(tc *testCluster, c mail.Content) { tc.disks[0].full = true }, ErrFull},
		{"own commit fails", func(tc *testCluster, c mail.Content) { tc.disks[0].commitErr = errBroken }, errBroken},
		{"other content with the same id", func(tc *testCluster, c mail.Content) {
			tc.storeAs(0, mail.Content{ID: c.ID, Size: 1}, []byte{1})
		}, ErrExists},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 3, nil)
				synctest.Wait()
				c := tc.store(1, randomBytes(100_000))
				test.prepare(tc, c)
				err := tc.replicas[0].Pull(t.Context(), c)
				if !errors.Is(err, test.want) {
					t.Errorf("Pull returned %v, want %v", err, test.want)
				}
				if test.want != ErrNotFound && errors.Is(err, ErrNotFound) {
					t.Errorf("Pull returned ErrNotFound too: %v", err)
				}
				if c := &tc.replicas[0].count; c.pulls.Load() != 1 || c.pullsFailed.Load() != 1 {
					t.Errorf("counted %d pulls and %d failures", c.pulls.Load(), c.pullsFailed.Load())
				}
				tc.checkNoWriters()
			})
		})
	}
}

func TestConcurrentPullsShareOneTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil)
		synctest.Wait()
		c := tc.store(1, randomBytes(100_000))
		gate := make(chan struct{})
		tc.disks[0].set(func() { tc.disks[0].writeGate = gate })
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				if err := tc.replicas[0].Pull(context.Background(), c); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		wg.Go(func() {
			if err := tc.replicas[0].Pull(ctx, c); !errors.Is(err, context.Canceled) {
				t.Errorf("the canceled call returned %v", err)
			}
		})
		synctest.Wait()
		cancel()
		synctest.Wait()
		close(gate)
		wg.Wait()
		if n := tc.disks[1].opens.Load(); n != 1 {
			t.Errorf("the content was read %d times", n)
		}
	})
}

func TestPullAfterACancelledOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil)
		synctest.Wait()
		tc.net.setHook(func(_, _ string, c net.Conn) (net.Conn, error) { return &slowConn{c, time.Hour}, nil })
		c := tc.store(1, randomBytes(100))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := tc.replicas[0].Pull(ctx, c); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Pull over a slow connection returned %v", err)
		}
		tc.net.setHook(nil)
		time.Sleep(2 * time.Hour)
		if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
			t.Error(err)
		}
	})
}

// A log entry can reach this member before the upload of its content has finished.
func TestPullWaitsForARunningUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		u, err := tc.replicas[0].Begin(newID())
		if err != nil {
			t.Fatal(err)
		}
		b := randomBytes(100_000)
		u.Write(b)
		synctest.Wait()
		pulled := make(chan error)
		go func() {
			pulled <- tc.replicas[2].Pull(context.Background(), mail.Content{ID: u.id, Size: int64(len(b)), Sum: xxhash.Sum64(b)})
		}()
		synctest.Wait()
		if _, _, err := u.Close(t.Context(), 5); err != nil {
			t.Fatal(err)
		}
		if err := <-pulled; err != nil {
			t.Error(err)
		}
		if n := tc.disks[0].opens.Load() + tc.disks[1].opens.Load(); n != 0 {
			t.Error("the content was fetched from a peer")
		}
	})
}

func TestNumberOfPullsIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2, nil, func(c *Config) { c.MaxPulls = 3 })
		synctest.Wait()
		gate := make(chan struct{})
		tc.disks[0].set(func() { tc.disks[0].writeGate = gate })
		var wg sync.WaitGroup
		for range 20 {
			c := tc.store(1, randomBytes(1000))
			wg.Go(func() {
				if err := tc.replicas[0].Pull(context.Background(), c); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if n := tc.disks[0].openWriters(); n != 3 {
			t.Errorf("got %d concurrent pulls, want 3", n)
		}
		close(gate)
		wg.Wait()
		if n := tc.idleConns(); n != 3 {
			t.Errorf("got %d idle connections, want 3", n)
		}
		synctest.Sleep(time.Minute)
		if n := tc.idleConns(); n != 0 {
			t.Errorf("%d connections are still open after a minute", n)
		}
	})
}

func TestPullSucceedsAfterACutConnection(t *testing.T) {
	b := randomBytes(150_000)
	for at := 0; at < 151_000; at += 3001 {
		synctest.Test(t, func(t *testing.T) {
			tc := newTestCluster(t, 2, nil)
			synctest.Wait()
			tc.net.setHook(cutAfterReading(at))
			c := tc.store(1, b)
			if err := tc.replicas[0].Pull(t.Context(), c); err == nil || errors.Is(err, ErrNotFound) {
				t.Fatalf("cut after %d bytes: Pull returned %v", at, err)
			}
			tc.checkContent(c.ID, b)
			tc.checkNoWriters()
			if err := tc.replicas[0].Pull(t.Context(), c); err != nil {
				t.Fatalf("second attempt, first one cut after %d bytes: %v", at, err)
			}
			tc.checkContent(c.ID, b)
			for _, idle := range tc.replicas[0].linkTo(tc.peers[1]).idlePullConns {
				idle.conn.Close()
			}
			if err := tc.replicas[0].Pull(t.Context(), tc.store(1, b)); err != nil {
				t.Fatalf("Pull failed after the idle connections died: %v", err)
			}
		})
	}
}

func TestPullToContentStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		defer s.Close()
		tc := newTestCluster(t, 2, nil)
		synctest.Wait()
		r := newReplica(Config{Self: 1, Disk: NewDisk(s), Dial: tc.net.dialFrom("a"), Peers: func() []Peer { return tc.peersOf(0) }})
		defer r.Close()
		for _, size := range []int{0, 100, 700_000} {
			b := randomBytes(size)
			c := tc.store(1, b)
			if err := r.Pull(t.Context(), c); err != nil {
				t.Fatal(err)
			}
			checkStored(t, s, c, b)
		}
	})
}

// checkStored fails the test unless the store has this content.
func checkStored(t *testing.T, s *content.Store, c mail.Content, want []byte) {
	t.Helper()
	r, err := NewDisk(s).Open(c.ID)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if r.Content() != c {
		t.Errorf("stored %+v, want %+v", r.Content(), c)
	}
	got, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("the %d stored bytes differ from the %d expected", len(got), len(want))
	}
}

func TestCloseAbortsUploadsAndPulls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3, nil)
		synctest.Wait()
		r := tc.replicas[0]
		u, err := r.Begin(newID())
		if err != nil {
			t.Fatal(err)
		}
		tc.disks[0].commitGate = make(chan struct{})
		go func() { time.Sleep(time.Second); r.Close() }()
		_, _, err = u.Close(context.Background(), 1)
		if !errors.Is(err, ErrClosed) || !errors.Is(err, ErrNoMajority) {
			t.Errorf("Upload.Close returned %v", err)
		}
		tc.disks[0].commitGate <- struct{}{}
		if _, err := r.Begin(newID()); !errors.Is(err, ErrClosed) {
			t.Errorf("Begin returned %v", err)
		}
		if err := r.Pull(context.Background(), mail.Content{}); !errors.Is(err, ErrClosed) {
			t.Errorf("Pull returned %v", err)
		}
		r.Close() // a second call must not block
	})
}

func ExampleNoMajority() {
	fmt.Println(&NoMajority{Missing: []Missing{{Name: "b.example.com", Reason: ErrFull}}})
	// Output: too few voters have the content; missing: b.example.com (not enough free space for content)
}
