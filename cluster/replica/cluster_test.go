package replica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/store/content"
)

// dialHook can wrap or refuse a connection from one member to another.
type dialHook func(from, to string, c net.Conn) (net.Conn, error)

// pipeNetwork connects members using net.Pipe, which works in virtual time.
type pipeNetwork struct {
	mu       sync.Mutex
	accepted map[string]chan net.Conn // by address
	hook     dialHook
}

var errUnplugged = errors.New("unplugged")

func (n *pipeNetwork) dialFrom(from string) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, to string) (net.Conn, error) {
		n.mu.Lock()
		accepted, hook := n.accepted[to], n.hook
		n.mu.Unlock()
		if accepted == nil {
			return nil, errUnplugged
		}
		near, far := net.Pipe()
		var c net.Conn = near
		if hook != nil {
			var err error
			if c, err = hook(from, to, near); err != nil {
				return nil, err
			}
		}
		select {
		case accepted <- far:
			return c, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// setHook changes the hook for new connections.
func (n *pipeNetwork) setHook(h dialHook) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hook = h
}

// unplug returns a hook that refuses all connections to and from the named members.
func unplug(names ...string) dialHook {
	return func(from, to string, c net.Conn) (net.Conn, error) {
		for _, name := range names {
			if from == name || to == name {
				return nil, errUnplugged
			}
		}
		return c, nil
	}
}

type pipeListener struct {
	accepted chan net.Conn
	once     sync.Once
	done     chan struct{}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}
func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.done) }); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

// testCluster is an in-process cluster. Its members have the names and
// addresses a, b, c and so on, and IDs starting at 1.
type testCluster struct {
	t        testing.TB
	net      *pipeNetwork
	disks    []*memoryDisk
	replicas []*Replica

	mu    sync.Mutex
	peers []Peer
}

func newTestCluster(t testing.TB, members int, hook dialHook, options ...func(*Config)) *testCluster {
	tc := &testCluster{t: t, net: &pipeNetwork{accepted: map[string]chan net.Conn{}, hook: hook}}
	for i := range members {
		name := string(rune('a' + i))
		tc.net.accepted[name] = make(chan net.Conn)
		tc.peers = append(tc.peers, Peer{ID: mail.MemberID(i + 1), Name: name, Addr: name, Voter: true})
	}
	for i := range members {
		disk, name := newMemoryDisk(), tc.peers[i].Name
		cfg := Config{Self: tc.peers[i].ID, Disk: disk, Dial: tc.net.dialFrom(name), Peers: func() []Peer { return tc.peersOf(i) }}
		for _, change := range options {
			change(&cfg)
		}
		r := newReplica(cfg)
		tc.disks, tc.replicas = append(tc.disks, disk), append(tc.replicas, r)
		go r.Serve(tc.listener(name))
	}
	t.Cleanup(tc.close)
	return tc
}

// newReplica creates a Replica. Unless c overrides them, it uses the default
// limits and only requires a majority.
func newReplica(c Config) *Replica {
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	if c.MinHolders == nil {
		c.MinHolders = func(voters int) int { return voters/2 + 1 }
	}
	if c.Acceptable == nil {
		c.Acceptable = func([]mail.MemberID) bool { return true }
	}
	if c.Preferred == nil {
		c.Preferred = func([]mail.MemberID) bool { return true }
	}
	if c.IsDiskFull == nil {
		c.IsDiskFull = func() bool { return false }
	}
	if c.OnCorruption == nil {
		c.OnCorruption = func(mail.ContentID, error) {}
	}
	for field, value := range reflect.ValueOf(&c.Limits).Elem().Fields() {
		if value.IsZero() {
			value.Set(reflect.ValueOf(DefaultLimits).FieldByIndex(field.Index))
		}
	}
	return New(c)
}

func (tc *testCluster) listener(name string) net.Listener {
	return &pipeListener{accepted: tc.net.accepted[name], done: make(chan struct{})}
}

func (tc *testCluster) close() {
	for _, r := range tc.replicas {
		r.Close()
	}
}

func (tc *testCluster) peersOf(i int) []Peer {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	var peers []Peer
	for j, p := range tc.peers {
		if j != i {
			peers = append(peers, p)
		}
	}
	return peers
}

func (tc *testCluster) setVoter(i int, voter bool) {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	tc.peers[i].Voter = voter
}

// checkContent fails the test if any member has stored something other than
// want under id.
func (tc *testCluster) checkContent(id mail.ContentID, want []byte) {
	tc.t.Helper()
	for i, d := range tc.disks {
		d.mu.Lock()
		if s, ok := d.contents[id]; ok && !bytes.Equal(s.data, want) {
			tc.t.Errorf("member %d committed the wrong bytes", i+1)
		}
		d.mu.Unlock()
	}
}

// checkHolders fails the test if a holder does not have the content.
func (tc *testCluster) checkHolders(id mail.ContentID, holders []mail.MemberID) {
	tc.t.Helper()
	for _, m := range holders {
		if _, ok := tc.disks[m-1].Stat(id); !ok {
			tc.t.Errorf("member %s is listed as a holder but does not have the content", m)
		}
	}
}

// checkNoWriters fails the test if any member still has an open writer.
func (tc *testCluster) checkNoWriters() {
	tc.t.Helper()
	for i, d := range tc.disks {
		if n := d.openWriters(); n != 0 {
			tc.t.Errorf("member %d still has %d open writers", i+1, n)
		}
	}
}

var lastID atomic.Uint64

func newID() (id mail.ContentID) {
	n := lastID.Add(1)
	for i := range 8 {
		id[15-i] = byte(n >> (8 * i))
	}
	return id
}

// randomBytes returns n pseudorandom bytes, which are deterministic for a given n.
func randomBytes(n int) []byte {
	b := make([]byte, n)
	r := rand.NewChaCha8([32]byte{byte(n)})
	r.Read(b)
	return b
}

// uploadContent uploads b in writes of at most writeSize bytes.
func uploadContent(r *Replica, id mail.ContentID, b []byte, writeSize int) (mail.Content, *Upload, []mail.MemberID, error) {
	u, err := r.Begin(id)
	if err != nil {
		return mail.Content{}, nil, nil, err
	}
	for len(b) > 0 {
		n := min(writeSize, len(b))
		if _, err := u.Write(b[:n]); err != nil {
			return mail.Content{}, u, nil, err
		}
		b = b[n:]
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20e9)
	defer cancel()
	c, holders, err := u.Close(ctx, 1000)
	return c, u, holders, err
}

func newStore(t testing.TB) *content.Store {
	s, err := content.Open(content.Options{FS: vfs.NewMem(), Dir: "content", Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}
