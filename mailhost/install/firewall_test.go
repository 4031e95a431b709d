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
		state      api.MemberState
		isHeard    bool
		isAdmitted bool
	}{
		"the replacement has joined":        {state: api.MemberRetired},
		"the replacement hasn't joined yet": {state: api.MemberDown},
		"our member has just restarted":     {state: api.MemberUp},
		"a live member at a new address":    {state: api.MemberUp, isHeard: true, isAdmitted: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newJoinedServer(t, "b")
			old := &s.member.Status.Members[1]
			old.State = api.MemberDown
			s.Must(Replace(t.Context(), s.options, spareAddr))

			old.State = c.state
			if !c.isHeard {
				old.Reach = api.ReachUnheard
			}
			if c.state == api.MemberRetired {
				replacement := api.MemberInfo{ID: 4, Name: "host4", Address: net.JoinHostPort(spareAddr, "8025")}
				s.member.Status.Members = append(slices.Clip(s.member.Status.Members), replacement)
			}
			s.Must(ConfigureFirewall(t.Context(), s.options))

			rules, err := system.ReadFile(hostconfig.FirewallFile)
			s.Must(err)
			if strings.Contains(string(rules), hosttest.PeerAddr) != c.isAdmitted || !strings.Contains(string(rules), spareAddr) {
				t.Errorf("want %s admitted = %t, but the rules are:\n%.900s", hosttest.PeerAddr, c.isAdmitted, rules)
			}
		})
	}
}
