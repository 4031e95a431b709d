package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"sync/atomic"
	"testing"

	"mailraft/admin/api"
	"mailraft/mailhost/hostconfig"
	"mailraft/member/config"
)

func TestEachFailedPreflightCheckIsListedOnce(t *testing.T) {
	a, b, c := errors.New("a"), errors.New("b\nmore"), errors.New("c")
	got := reportPreflight(nil, ConfigError{errors.Join(a, b)}, a, fmt.Errorf("%w because %w", a, c))

	const want = "3 preflight checks failed; no changes made:\n\n1. a\n\n2. b\n   more\n\n3. a because c"
	if got.Error() != want {
		t.Errorf("got failures %q, want %q", got, want)
	}
}

func TestOnlyPublicAddressesNeedConfirmation(t *testing.T) {
	for addr, isPublic := range map[string]bool{
		"10.1.2.3": false, "172.31.0.1": false, "100.100.0.1": false, "fd00::1": false, "172.32.0.1": true, "2a00::1": true,
	} {
		if err := checkNetwork(nil, "10.0.0.1", addr); (err != nil) != isPublic {
			t.Errorf("%s without confirmation: got %v", addr, err)
		}
		if err := checkNetwork([]string{confirmPlainText}, addr); err != nil {
			t.Errorf("%s with confirmation: got %v, want no error", addr, err)
		}
	}
}

func TestInvitationGivesTheOtherServerTheOtherRole(t *testing.T) {
	first, second := hostconfig.Server{Copy: "a", Addr: "10.0.0.1"}, hostconfig.Server{Copy: "b", Addr: "10.0.0.2"}
	h := &host{SMTPPort: "2525", saved: hostconfig.Host{
		Database: "DB1",
		Servers:  hostconfig.Servers{first, second},
		Pairing:  &hostconfig.Pairing{Secret: "secret", IsDriver: true, AddsDatabase: true},
	}}
	h.memberConfig = &config.Draft{Values: config.Config{Hostname: "mbx1.example.org"}}
	if forWitness := h.newInvitation("token", "10.0.0.1:8025"); forWitness.Pairing.Secret != "" {
		t.Error("the witness's invitation contains the secret")
	}

	got, err := parseInvitation(h.newServerInvitation("token", "10.0.0.1:8025").String())
	want := invitation{
		Token: "token", MemberAddr: "10.0.0.1:8025", SMTPPort: "2525", Database: "DB1", Hostname: "mbx1.example.org",
		Servers: hostconfig.Servers{second, first}, Pairing: hostconfig.Pairing{Secret: "secret"},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, %v; want %#v", got, err, want)
	}
}

func TestRepeatedJoinWaitsUntilItsMemberKnowsTheBoundary(t *testing.T) {
	for known, isRefused := range map[string]bool{"ours": false, "another": true} {
		t.Run(known, func(t *testing.T) {
			t.Parallel()
			h := newStartingHost(t, api.Status{}, api.Status{Boundary: api.BoundaryInfo{ID: known}})

			if err := h.checkMember(invitation{BoundaryID: "ours"}, "10.0.0.1"); (err != nil) != isRefused {
				t.Errorf("got %v, want an error: %t", err, isRefused)
			}
		})
	}
}

func TestRepeatedReplacementWaitsUntilTheLostMemberIsDown(t *testing.T) {
	statusWith := func(state api.MemberState) api.Status {
		return api.Status{Members: []api.MemberInfo{{Name: "mbx1", State: state}}}
	}
	h := newStartingHost(t, statusWith(api.MemberUp), statusWith(api.MemberDown))
	if err := h.refreshStatus(); err != nil {
		t.Fatal(err)
	}

	if lost, err := h.awaitOtherServer(); err != nil || lost.IsRunning() {
		t.Errorf("got state %s, %v; want the lost member to be down", lost.State, err)
	}
}

// newStartingHost returns a host whose member responds with first to the
// initial request and with later to all others.
func newStartingHost(t *testing.T, first, later api.Status) *host {
	var hasAnswered atomic.Bool
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		status := first
		if hasAnswered.Swap(true) {
			status = later
		}
		_ = json.NewEncoder(w).Encode(status) // the client reports any failure
	}))
	t.Cleanup(member.Close)

	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	client := api.NewRemoteClient([]string{member.Listener.Addr().String()}, dial)
	return &host{Screen: io.Discard, Member: client, ctx: t.Context(), memberConfig: &config.Draft{}}
}

func TestTruncatedTokenIsRejected(t *testing.T) {
	token := invitation{Servers: make(hostconfig.Servers, 2)}.String()
	for end := range len(token) {
		if _, err := parseInvitation(token[:end]); err == nil {
			t.Errorf("truncated token %q was accepted", token[:end])
		}
	}
}
