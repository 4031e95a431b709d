package drift

import (
	"context"
	"errors"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/sshlink"

	"github.com/hashicorp/go-hclog"
)

// testServer is a fake host with a single setting and a single user.
type testServer struct {
	*Server
	t    *testing.T
	peer Peer

	mu      sync.Mutex
	limit   string
	quota   string // enforced by Dovecot; empty if it reports none
	failure error
	aliases string
	scanErr error
}

// startPair starts two servers on different loopback addresses and returns them
// along with their link configuration.
func startPair(t *testing.T) (a, b *testServer, end sshlink.Config) {
	t.Helper()
	probe, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	probe.Close()
	end = sshlink.Config{Port: sshlink.Port{Number: probe.Addr().(*net.TCPAddr).Port - 1}, Secret: "ours"}

	start := func(addr string, peer Peer) *testServer {
		s, own := &testServer{t: t, peer: peer, limit: "1"}, end
		own.Port.BindAddr = addr
		s.Server = &Server{
			acceptedFile:  filepath.Join(t.TempDir(), "accepted.json"),
			readLink:      func(context.Context) (sshlink.Config, error) { return own, nil },
			readInventory: s.readLimit,
			readLimits:    s.readQuota,
			scanFiles:     s.scanAliases,
		}
		methods := rpc.NewServer()
		s.Register(t.Context(), methods)
		go sshlink.Server{Logger: hclog.NewNullLogger(), ReadConfig: s.readLink, Methods: methods}.Serve(t.Context())

		for end.Call(t.Context(), addr, "Drift.TakeInventory", struct{}{}, new(Inventory)) != nil {
			time.Sleep(10 * time.Millisecond)
		}
		return s
	}
	return start("127.0.0.1", Peer{Addr: "127.0.0.2"}), start("127.0.0.2", Peer{Addr: "127.0.0.1", IsFirst: true}), end
}

func (s *testServer) readLimit(context.Context) (*Inventory, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	in := storeUsers(map[string]string{"anna": "1G"})
	in.Items["limit"] = Item{Value: s.limit}
	return in, s.failure
}

func (s *testServer) readQuota(_ context.Context, users []string) (map[string]Item, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.quota == "" {
		return map[string]Item{}, nil
	}
	return map[string]Item{"enforced quota for " + users[0]: {Kind: crossVersionItem, Value: s.quota}}, nil
}

func (s *testServer) enforce(quota string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quota = quota
}

func (s *testServer) set(limit string, failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limit, s.failure = limit, failure
}

// expect compares the servers and checks the names of the reported differences.
func (s *testServer) expect(wantEqual bool, want ...string) {
	s.t.Helper()
	c, isEqual, err := s.Compare(s.t.Context(), s.peer)
	if err != nil || isEqual != wantEqual || c.Count != len(want) || !slices.Equal(c.First, want) {
		s.t.Fatalf("Compare = %+v, %t, %v; want %q, %t", c, isEqual, err, want, wantEqual)
	}
}

func TestDifferenceCountsWhenItIsSeenTwiceInARow(t *testing.T) {
	a, b, _ := startPair(t)
	a.set("2", nil)
	a.expect(false)
	b.expect(false)
	b.set("2", nil)
	a.expect(true)

	a.set("3", nil)
	a.expect(false)
	a.set("4", nil)
	a.expect(false)
	a.expect(false, "limit")
	b.expect(false, "limit") // otherwise b's newer report would clear the finding

	b.set("4", nil)
	b.expect(true)
}

func TestAcceptanceAppliesToBothServersUntilAValueChanges(t *testing.T) {
	a, b, _ := startPair(t)
	a.set("2", nil)
	differences, _, err := a.ListDifferences(t.Context(), a.peer)
	if err := errors.Join(err, a.Accept(t.Context(), a.peer, differences)); err != nil {
		t.Fatal(err)
	}
	for _, replaced := range []*testServer{a, b} {
		if err := os.Remove(replaced.acceptedFile); err != nil {
			t.Fatal(err)
		}
		replaced.expect(true)
	}

	a.set("1", nil)
	b.set("2", nil)
	b.expect(false)
	b.expect(false, "limit")
}

func TestConcurrentAcceptancesAreAllKept(t *testing.T) {
	const n = 20
	file := filepath.Join(t.TempDir(), "accepted.json")
	var accepting sync.WaitGroup
	for i := range n {
		accepting.Go(func() {
			s := NewServer(nil, file) // each process has its own
			if err := s.addAccepted(t.Context(), []string{strconv.Itoa(i)}); err != nil {
				t.Error(err)
			}
		})
	}
	accepting.Wait()

	if ids, err := NewServer(nil, file).readAccepted(); err != nil || len(ids) != n {
		t.Errorf("got %q, %v; want %d IDs", ids, err, n)
	}
}

func TestUnreadablePartOfThePeerIsAnError(t *testing.T) {
	a, b, _ := startPair(t)
	b.set("2", errors.New("no users"))
	if _, _, err := a.Compare(t.Context(), a.peer); !errors.As(err, new(rpc.ServerError)) {
		t.Errorf("got %v, want the peer's error", err)
	}
}

func TestUntrustedClientsCannotReadInventoryOrBlockThePeer(t *testing.T) {
	a, _, end := startPair(t)
	for range 100 {
		idle, err := net.Dial("tcp", net.JoinHostPort(a.peer.Addr, strconv.Itoa(end.Port.LinkNumber())))
		if err != nil {
			t.Fatal(err)
		}
		defer idle.Close()
	}
	a.expect(true)

	end.Secret = "theirs"
	if err := end.Call(t.Context(), a.peer.Addr, "Drift.TakeInventory", struct{}{}, new(Inventory)); !errors.Is(err, sshlink.ErrSecret) {
		t.Errorf("wrong secret: got %v, want %v", err, sshlink.ErrSecret)
	}
}

// doveadm's exit code only reflects the last user, so a disabled account can
// mask a failed lookup.
func TestFailedLookupOfOneUserIsAnError(t *testing.T) {
	dir := t.TempDir()
	const script = `#!/bin/sh
[ "$2" != '*' ] || { echo anna; echo gone; exit; }
[ -n "$IS_DEAD" ] || echo 'userdb: anna'
echo "userdb lookup: user gone doesn't exist"
exit 67
`
	if err := os.WriteFile(filepath.Join(dir, "doveadm"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	for isDead, wantsError := range map[string]bool{"": false, "yes": true} {
		t.Setenv("IS_DEAD", isDead)
		in := &Inventory{Items: map[string]Item{}}
		if err := in.readUsers(t.Context(), doveadm.Server{}); (err != nil) != wantsError {
			t.Errorf("IS_DEAD=%s: unexpected result from readUsers: %v", isDead, err)
		}
	}
}
