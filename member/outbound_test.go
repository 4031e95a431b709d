package member

import (
	"net/netip"
	"strings"
	"testing"

	"mailraft/deliver/mx"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
)

// Next-hop settings are looked up by address, and the cluster's own hosts are
// recognized.
func TestNextHopsAndOwnHosts(t *testing.T) {
	h := newTestBoundary(t, 1)
	m := h.members[0]
	h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{
		{Address: "smtp://Hop.example", Credential: "isp"}, {Address: "mx:", TLS: directory.TLSRequired}, {Address: "mx:bank.example", TLS: directory.TLSVerified}}})
	for addr, want := range map[string]directory.TLSPolicy{
		"smtp://hop.example:25": directory.TLSVerified, "smtp://other.example": directory.TLSMay, "lmtp://10.0.0.1:24": directory.TLSMay,
		"mx:x.example": directory.TLSRequired, "mx:bank.example": directory.TLSVerified,
	} {
		if got := m.queue.NextHop(directory.Addr(addr)).Policy(); got != want {
			t.Errorf("%s: %s, want %s", addr, got, want)
		}
	}
	l := &mx.OwnHosts{IsOwnName: m.isOwnName}
	for name, want := range map[string]bool{strings.ToUpper(m.cfg.Hostname): true, "elsewhere.example": false} {
		if got := l.Contains(name, netip.Addr{}); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if !l.Contains("x", netip.MustParseAddr("127.0.0.9")) || l.Contains("x", netip.MustParseAddr("192.0.2.1")) {
		t.Error("a loopback address must be recognised as this machine, and 192.0.2.1 must not")
	}
}
