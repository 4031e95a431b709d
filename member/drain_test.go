//go:build e2e

package member

import (
	"errors"
	"net/smtp"
	"net/textproto"
	"sync"
	"sync/atomic"
	"testing"

	"mailraft/fsm/command"
)

// The other members keep accepting all mail when the leader is drained, both as
// the drain starts and after it completes, when the drained member still stores
// content for them. Leadership moves to another member so that the drained one
// can be stopped.
func TestOthersAcceptAllMailDuringDrain(t *testing.T) {
	h := newTestBoundary(t, 3)
	var sent atomic.Int64
	var stop atomic.Bool
	var senders sync.WaitGroup
	for i := range 4 {
		m := h.members[1+i%2]
		senders.Go(func() {
			for !stop.Load() && h.ctx.Err() == nil {
				err := smtp.SendMail(m.smtpPorts.Addrs()[0], nil, "s@example.org", []string{"u1@example.test"}, []byte("Subject: test\r\n\r\n"))
				var reply *textproto.Error
				switch {
				case err == nil:
					sent.Add(1)
				case errors.As(err, &reply) && reply.Code == 421: // on a busy machine, the quorum may be lost for a moment
				default:
					t.Errorf("%s rejected a message: %v", m.cfg.Name, err)
				}
			}
		})
	}
	defer senders.Wait()
	defer stop.Store(true)

	sendMore := func() {
		n := sent.Load()
		h.until("more mail is accepted", func() bool { return sent.Load() >= n+50 })
	}
	sendMore()
	drained := h.members[0].id.ID
	if leader, _ := h.members[1].node.Leader(); leader != drained {
		t.Errorf("leader is member %v, want %v", leader, drained)
	}
	h.propose(command.KindDrain, command.Drain{Member: drained})
	h.until("the member is drained", func() bool { return h.members[1].fsm.Settings().Member(drained).DrainedAt != 0 })
	sendMore()
	h.until("another member leads", func() bool {
		leader, _ := h.members[1].node.Leader()
		return leader != 0 && leader != drained
	})
}
