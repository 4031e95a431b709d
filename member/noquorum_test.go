//go:build e2e

package member

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/command"
)

// Without a quorum, every command that needs one fails after commit-timeout and
// explains why.
func TestCommandsTimeOutWithoutQuorum(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"commit-timeout": "1s"}})
	m := h.members[0]
	h.until("the timeout is set", func() bool { return m.fsm.Settings().Params.CommitTimeout == time.Second })
	h.until("a shutdown waits for commits", func() bool { return m.stopGracePeriod() == stopTimeout })
	h.stop(1)
	h.stop(2)
	h.until("no member leads", func() bool { leader, _ := m.node.Leader(); return leader == 0 })
	h.until("a shutdown no longer waits for commits", func() bool { return m.stopGracePeriod() < stopTimeout })

	client := api.NewClient(m.cfg.Socket)
	defer client.Close()
	for _, c := range []struct {
		path string
		body any
	}{
		{"/v1/tokens", api.TokenRequest{}},
		{"/v1/tokens", api.TokenRequest{Replace: "m2"}},
		{"/v1/state/hash", api.ChangeRequest{}},
		{"/v1/leader", api.LeaderRequest{}},
		{"/v1/members/m2/drain", api.MemberRequest{}},
		{"/v1/databases/DB1/activate", api.ActivateRequest{}},
		{"/v1/snapshot", nil},
	} {
		t.Run(c.path, func(t *testing.T) {
			err := client.Post(h.ctx, c.path, nil, c.body, nil)
			var p *api.Problem
			if !errors.As(err, &p) || p.Status != http.StatusServiceUnavailable {
				t.Errorf("got %v, want status 503", err)
			}
		})
	}
}
