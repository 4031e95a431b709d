package fsm

import (
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

func TestRelayDomainCanBeReplacedIfNextHopStays(t *testing.T) {
	const hop = "smtp://hop.example:25"
	for newHop, wantRejected := range map[string]bool{hop: false, "smtp://other.example:25": true} {
		m := newMachine(t)
		m.boundary()
		m.must(command.KindDirectory, command.Directory{
			Domains: []directory.Domain{{Name: "old.example", Kind: directory.Relay, NextHop: hop}},
		})
		s := m.submission(1, 1, 1, 2, 3)
		s.Envelope.Recipients = []string{"x@old.example"}
		m.must(command.KindAccept, command.Accept{Submission: s})

		result := m.do(command.KindDirectory, command.Directory{
			Remove:  []command.ObjectName{{Kind: ops.Domain, Name: "old.example"}},
			Domains: []directory.Domain{{Name: "new.example", Kind: directory.Relay, NextHop: directory.Addr(newHop)}},
		})
		if isRejected := result.Rejected != nil; isRejected != wantRejected {
			t.Errorf("new next hop %s: got rejection %v, want one: %t", newHop, result.Rejected, wantRejected)
		}
	}
}
