package admin

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
)

func TestQuorumLossIsRecordedAsEvent(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindTermStart, command.TermStart{Term: 1, Leader: admintest.M1})
	tickAfter := func(pause time.Duration) {
		b.Now = b.Now.Add(pause)
		b.Must(command.KindTick, command.Tick{})
	}
	tickAfter(5 * time.Second)  // an election
	tickAfter(40 * time.Second) // an outage
	for range 100 {
		tickAfter(time.Second)
	}
	tickAfter(time.Minute) // the clocks are corrected
	s := newServer(b)
	const want = "Mail flow stopped for up to 40s because there was no quorum"
	if got := s.Outages(0); len(got) != 1 || got[0].Text != want {
		t.Errorf("%+v, want one event %q", got, want)
	}
	if got := s.Outages(b.Now); len(got) != 0 {
		t.Errorf("after the outage: %+v", got)
	}
}
