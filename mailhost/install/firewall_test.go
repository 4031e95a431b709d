package install

import (
	"net"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

func TestFirewallDoesNotReadmitAReplacedServer(t *testing.T) {
	for name, c := range map[string]struct {
		state   api.MemberState
		isHeard bool
	}{
		"the replacement has joined":        {state: api.MemberRetired},
		"the replacement hasn't joined yet": {state: api.MemberDown},
		"our member has just restarted":     {state: api.MemberUp},
		"the old server has booted again":   {state: api.MemberUp, isHeard: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newJoinedServer(t, "b")
			old := &s.member.Status.Members[1]
			old.State = api.MemberDown
			s.Must(Replace(t.Context(), s.options, spareAddr))

			old.State = c.state
			if !c.isHeard {
				old.Reachability = api.Unreachable
			}
			if c.state == api.MemberRetired {
				replacement := api.MemberInfo{ID: 4, Name: "host4", Address: net.JoinHostPort(spareAddr, "8025")}
				s.member.Status.Members = append(slices.Clip(s.member.Status.Members), replacement)
			}
			s.Must(ConfigureFirewall(t.Context(), s.options))

			rules, err := system.ReadFile(hostconfig.FirewallFile)
			s.Must(err)
			if strings.Contains(string(rules), hosttest.PeerAddr) || !strings.Contains(string(rules), spareAddr) {
				t.Errorf("want %s admitted instead of %s, but the rules are:\n%.900s", spareAddr, hosttest.PeerAddr, rules)
			}
			hasNote := strings.Contains(s.screen.String(), hosttest.PeerAddr+") has no access")
			if want := c.state != api.MemberRetired; hasNote != want {
				t.Errorf("has a note about the old server = %t, want %t:\n%s", hasNote, want, s.screen.String())
			}
		})
	}
}

func TestFirewallAdmitsANewAddress(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *testServer){
		"an added member": func(t *testing.T, s *testServer) {
			added := s.member.Status.Members[1]
			added.ID, added.Name, added.Address = 4, "host4", net.JoinHostPort(spareAddr, "8025")
			s.member.Status.Members = append(slices.Clip(s.member.Status.Members), added)
			s.Must(ConfigureFirewall(t.Context(), s.options))
		},
		"a confirmed move": func(t *testing.T, s *testServer) { s.confirmPeerMove(t) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newJoinedServer(t, "b")
			change(t, s)

			rules, err := system.ReadFile(hostconfig.FirewallFile)
			s.Must(err)
			if !strings.Contains(string(rules), spareAddr) {
				t.Errorf("want %s admitted, but the rules are:\n%.900s", spareAddr, rules)
			}
		})
	}
}
