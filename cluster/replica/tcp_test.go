package replica

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
	"mailraft/store/content"
)

// newTCPCluster starts one member per disk, connected over TCP.
func newTCPCluster(t testing.TB, disks []Disk, wrap func(net.Conn) net.Conn) []*Replica {
	var listeners []net.Listener
	var peers []Peer
	for i := range disks {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, l)
		peers = append(peers, Peer{ID: mail.MemberID(i + 1), Name: fmt.Sprint("m", i), Addr: l.Addr().String(), Voter: true})
	}
	var rs []*Replica
	for i, d := range disks {
		others := append(append([]Peer{}, peers[:i]...), peers[i+1:]...)
		r := newReplica(Config{Self: peers[i].ID, Disk: d, Peers: func() []Peer { return others },
			MinBackoff: time.Millisecond, MaxBackoff: 20 * time.Millisecond,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
				if err != nil || wrap == nil {
					return c, err
				}
				return wrap(c), nil
			}})
		t.Cleanup(r.Close)
		go r.Serve(listeners[i])
		rs = append(rs, r)
	}
	return rs
}

// All members upload concurrently while their connections keep dropping. Every
// holder that an upload returns must have the content, and no member may store
// the wrong bytes.
func TestHoldersAreAccurateWhileConnectionsDrop(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	var memory []*memoryDisk
	var disks []Disk
	for range 3 {
		d := newMemoryDisk()
		memory, disks = append(memory, d), append(disks, d)
	}
	rs := newTCPCluster(t, disks, func(c net.Conn) net.Conn {
		return &cutConn{Conn: c, write: rand.IntN(4 << 20), read: 20_000 + rand.IntN(20_000)}
	})
	var mu sync.Mutex
	uploaded := map[mail.ContentID][]byte{}
	var succeeded, failed atomic.Int64
	var wg sync.WaitGroup
	for i := range 12 {
		wg.Go(func() {
			for range 30 {
				id, b := newID(), randomBytes(1+rand.IntN(300_000))
				mu.Lock()
				uploaded[id] = b
				mu.Unlock()
				_, _, holders, err := uploadContent(rs[i%3], id, b, 20_000)
				if err != nil {
					failed.Add(1)
					continue
				}
				succeeded.Add(1)
				for _, m := range holders {
					if _, ok := memory[m-1].Stat(id); !ok {
						t.Errorf("member %s is listed as a holder but does not have the content", m)
					}
				}
			}
		})
	}
	wg.Wait()
	if succeeded.Load() < 300 {
		t.Errorf("only %d uploads succeeded, %d failed", succeeded.Load(), failed.Load())
	}
	for _, r := range rs {
		r.Close()
	}
	for i, d := range memory {
		d.mu.Lock()
		for id, s := range d.contents {
			if !bytes.Equal(s.data, uploaded[id]) {
				t.Errorf("member %d committed the wrong bytes", i+1)
			}
		}
		d.mu.Unlock()
	}
}

func BenchmarkUpload(b *testing.B) {
	for _, disk := range []string{"none", "disk"} {
		for _, size := range []int{10 << 10, 75 << 10, 1 << 20} {
			for _, sessions := range []int{1, 50} {
				b.Run(fmt.Sprintf("%s/%dKB/%d", disk, size>>10, sessions), func(b *testing.B) { benchmarkUpload(b, disk, size, sessions) })
			}
		}
	}
}

func benchmarkUpload(b *testing.B, disk string, size, sessions int) {
	var disks []Disk
	for range 3 {
		if disk == "none" {
			disks = append(disks, &nullDisk{newMemoryDisk()})
			continue
		}
		s, err := content.Open(content.Options{FS: vfs.Default, Dir: b.TempDir(), Fatal: func(err error) { b.Error(err) }})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { s.Close() })
		disks = append(disks, NewDisk(s))
	}
	rs := newTCPCluster(b, disks, nil)
	waitConnected(b, rs...)
	data := randomBytes(size)
	b.SetBytes(int64(size))
	b.ReportAllocs()
	b.ResetTimer()
	var left atomic.Int64
	left.Store(int64(b.N))
	var wg sync.WaitGroup
	for range sessions {
		wg.Go(func() {
			for left.Add(-1) >= 0 {
				if _, _, _, err := uploadContent(rs[0], newID(), data, 32<<10); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	s := rs[0].Stats()
	b.ReportMetric(float64(s.Dropped)/float64(b.N), "left-out/op")
}

// nullDisk discards all data, so that benchmarks measure replication alone.
type nullDisk struct{ *memoryDisk }

func (nullDisk) Create(mail.ContentID) (Sink, error)      { return &nullSink{}, nil }
func (nullDisk) Stat(mail.ContentID) (mail.Content, bool) { return mail.Content{}, false }

type nullSink struct{ n int64 }

func (s *nullSink) Write(p []byte) (int, error)          { s.n += int64(len(p)); return len(p), nil }
func (s *nullSink) Size() int64                          { return s.n }
func (s *nullSink) Sum() uint64                          { return uint64(s.n) }
func (s *nullSink) Commit(_ mail.Time, done func(error)) { done(nil) }
func (s *nullSink) Abort()                               {}
