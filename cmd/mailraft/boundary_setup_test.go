package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/member/datadir"
)

const deadAddr = "127.0.0.1:1"

// startCluster starts a cluster of one member, and returns it with its address.
func startCluster(t *testing.T) (*loopback.Boundary, string) {
	dir, err := os.MkdirTemp("", "setup") // t.TempDir is too long for a Unix socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	exe := filepath.Join(dir, "mailraft") // see TestMain
	if err := os.Symlink(self, exe); err != nil {
		t.Fatal(err)
	}

	o := loopback.Options{Exe: exe, Dir: filepath.Join(dir, "c"), Members: 1, Domain: "example.test", StartTimeout: 5 * time.Minute}
	b, err := loopback.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Stop() })
	st, err := b.Status(t.Context(), b.Members[0])
	if err != nil {
		t.Fatal(err)
	}
	return b, st.Members[0].Address
}

// newHostConfig writes the configuration of a host that isn't a member yet, and
// returns its path.
func newHostConfig(t *testing.T, peers ...string) string {
	dir := t.TempDir()
	list, _ := json.Marshal(append([]string{deadAddr}, peers...))
	text := fmt.Sprintf("name = 'new'\nhostname = 'new.example.test'\ndir = %q\nsocket = '/nowhere'\n"+
		"cluster.listen = '127.0.0.1:2'\ncluster.peers = %s\n", dir, list)
	path := filepath.Join(dir, "mailraft.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// relayAfter returns an address that drops the first connections, and relays
// the rest to addr.
func relayAfter(t *testing.T, drops int32, addr string) (string, *atomic.Int32) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	connections := new(atomic.Int32)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			if connections.Add(1) > drops {
				if member, err := net.Dial("tcp", addr); err == nil {
					go io.Copy(c, member)
					_, _ = io.Copy(member, c)
					member.Close()
				}
			}
			c.Close()
		}
	}()
	return l.Addr().String(), connections
}

func TestUnattendedSetup(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two clusters and waits for retries")
	}

	b, addr := startCluster(t)
	other, otherAddr := startCluster(t)
	token, err := b.CLI(t.Context(), "boundary", "token", "-o", "id")
	if err != nil {
		t.Fatal(err)
	}

	config := newHostConfig(t, addr)
	expect := func(wantCode int, wantError, input string, args ...string) (result setupResult) {
		t.Helper()
		var out, errs strings.Builder
		args = append([]string{"mailraft", "boundary"}, append(args, "--config", config, "-o", "json")...)
		code := run(context.Background(), args, strings.NewReader(input), &out, &errs)
		if code != wantCode || !strings.Contains(errs.String(), wantError) {
			t.Fatalf("%s: got exit code %d and %q, want %d and %q", args, code, &errs, wantCode, wantError)
		}
		if err := json.Unmarshal([]byte(out.String()), &result); (err == nil) != (code == 0) {
			t.Fatalf("%s: got exit code %d and the output %q", args, code, &out)
		}
		return result
	}

	expect(exitFailed, "token --replace new", "", "init")
	expect(exitFailed, "firewall", token, "join", deadAddr, "--timeout", "0s")
	wrong, attempts := relayAfter(t, 0, otherAddr)
	expect(exitFailed, "does not match the token", token, "join", wrong)
	if err := datadir.CheckNoIdentity(filepath.Dir(config)); err != nil || attempts.Load() != 1 {
		t.Fatalf("got %v after %d attempts to join the wrong cluster, want 1", err, attempts.Load())
	}

	slow, _ := relayAfter(t, 2, addr)
	joined := expect(0, "retrying", token, "join", deadAddr+","+slow, "--timeout", "5m")
	if !joined.Changed || joined.BoundaryID == "" {
		t.Errorf("got %+v", joined)
	}

	// A member needs no token, and can repeat either command.
	joined.Changed = false
	for _, args := range [][]string{{"init"}, {"join", addr}, {"join", otherAddr + "," + addr}} {
		if got := expect(0, "", "", args...); got != joined {
			t.Errorf("%s: got %+v, want %+v", args, got, joined)
		}
	}
	var text strings.Builder
	run(t.Context(), []string{"mailraft", "boundary", "join", addr, "--config", config}, strings.NewReader(token), &text, io.Discard)
	if !strings.Contains(text.String(), "no token was used") {
		t.Errorf("a repeated join printed %q", &text)
	}
	expect(0, "no other member responds", "", "join", deadAddr)
	expect(exitFailed, "already a member of another cluster", "", "join", otherAddr+","+deadAddr)

	// A member doesn't vouch for itself.
	config = other.Members[0].Config
	expect(exitFailed, "already a member of another cluster", "", "join", otherAddr+","+addr)

	// A clone must not be started at a new address, and a running member doesn't
	// pick up new settings.
	before, err := os.ReadFile(config)
	if err != nil {
		t.Fatal(err)
	}
	expect(exitFailed, "cannot change cluster.listen", "", "join", otherAddr, "--address", "127.0.0.1:3")
	if after, _ := os.ReadFile(config); string(after) != string(before) {
		t.Errorf("a rejected command changed the configuration to:\n%s", after)
	}
	expect(0, "restart it", "", "init", "--hostname", "renamed.example.test")

	config = newHostConfig(t)
	if got := expect(0, "", "", "init"); !got.Changed {
		t.Errorf("with its peers down, got %+v", got)
	}
}

func TestOnlyExistingMemberMayLackQuorum(t *testing.T) {
	cluster := api.Status{Members: make([]api.MemberInfo, 3)}
	leftOut := api.Status{Members: cluster.Members, Member: api.MemberStatus{IsLeftOut: true}}
	for _, tt := range []struct {
		name   string
		setup  setup
		st     api.Status
		waited time.Duration
		want   bool
	}{
		{name: "peers are down", setup: setup{memberExists: true}, st: cluster, waited: quorumWait, want: true},
		{name: "just started", setup: setup{memberExists: true}, st: cluster},
		{name: "rejected", setup: setup{memberExists: true}, st: leftOut, waited: quorumWait},
		{name: "never contacted", setup: setup{memberExists: true}, waited: quorumWait},
		{name: "new member", st: cluster, waited: quorumWait},
		{name: "installer", setup: setup{memberExists: true, isForInstaller: true}, st: cluster, waited: quorumWait},
	} {
		if got := tt.setup.mayLackQuorum(tt.st, tt.waited); got != tt.want {
			t.Errorf("%s: got %t", tt.name, got)
		}
	}
}
