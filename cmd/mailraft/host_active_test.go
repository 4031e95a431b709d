//go:build linux

package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
)

func TestIsActiveSucceedsOnlyOnTheActiveServer(t *testing.T) {
	system.Root = t.TempDir()
	t.Cleanup(func() { system.Root = "" })

	expect := func(situation string, wantCode int, wantText string) {
		t.Helper()
		var out strings.Builder
		code := run(t.Context(), []string{"mailraft", "host", "is-active"}, nil, &out, &out)
		if code != wantCode || !strings.Contains(out.String(), wantText) || wantText == "" && out.Len() > 0 {
			t.Errorf("%s: got exit code %d and %q, want %d and %q", situation, code, out.String(), wantCode, wantText)
		}
	}
	expect("not connected", exitConfig, "host connect")

	var status atomic.Int64
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.RequestURI != "/active/DB1/b" {
			t.Errorf("unexpected request for %s", req.RequestURI)
		}
		w.WriteHeader(int(status.Load()))
	}))
	defer member.Close()

	_, port, _ := net.SplitHostPort(member.Listener.Addr().String())
	if err := os.MkdirAll(system.Path("/var/lib"), 0o755); err != nil {
		t.Fatal(err)
	}
	host := hostconfig.Host{Database: "DB1", Servers: hostconfig.Servers{{Copy: "b"}, {Copy: "a"}}}
	if err := host.WriteActiveURL(port); err != nil {
		t.Fatal(err)
	}

	status.Store(http.StatusOK)
	expect("active", 0, "")
	status.Store(http.StatusConflict)
	expect("passive", exitFailed, "")
	status.Store(http.StatusNotFound)
	expect("switchover", exitFailed, "")
	status.Store(http.StatusServiceUnavailable)
	expect("no quorum", exitNoQuorum, "no quorum")
	member.Close()
	expect("member down", exitUnreachable, "systemctl status mailraft")
}
