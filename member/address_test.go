//go:build e2e

package member

import (
	"slices"
	"testing"

	"mailraft/cluster/link"

	"github.com/hashicorp/raft"
)

func TestTwoMembersSwapTheirAddresses(t *testing.T) {
	h := newTestBoundary(t, 2) // so there's no third member to tell them each other's address
	h.stop(0)
	h.stop(1)
	h.configs[0].Cluster, h.configs[1].Cluster = h.configs[1].Cluster, h.configs[0].Cluster
	h.start(0)
	h.start(1)
	h.ready()
	h.send(4)

	for i, m := range h.members {
		other := h.members[1-i]
		contact := other.id.ID.Contact(other.cfg.Cluster.Advertise)
		h.until("the state and Raft have the new address", func() bool {
			inRaft := slices.ContainsFunc(m.node.Configuration().Servers, func(s raft.Server) bool { return string(s.Address) == contact })
			return inRaft && m.fsm.Settings().Member(other.id.ID).Contact() == contact
		})
		h.until("a call with the old address reaches the other member", func() bool {
			report, err := reportMethod.Call(h.ctx, m.caller, other.id.ID.Contact(m.cfg.Cluster.Advertise), link.None{})
			return err == nil && report.Name == other.id.Name
		})
	}
}
