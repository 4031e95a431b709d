package admin

import (
	"context"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
)

// fakeSearch replaces the search for missing content.
type fakeSearch struct {
	Contents
	search func() []api.MissingContent
}

func (s fakeSearch) MissingContent(context.Context, mail.MemberID) ([]api.MissingContent, error) {
	return s.search(), nil
}

// The survivor of a recovery marks missing content as lost within seconds, which
// is just when the emptied hosts ask to join.
func TestLostMemberIsAwaitedWheneverItsMailIsMarked(t *testing.T) {
	for name, c := range map[string]struct{ isMarked, isReturned bool }{
		"not marked":               {isReturned: true},
		"marked before the search": {isMarked: true},
		"marked after the search":  {isMarked: true, isReturned: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := admintest.New(t)
			id := b.AcceptOn(1, admintest.M2, admintest.M3)
			b.SetVoters(1)
			b.Must(command.KindRecover, command.Recover{Generation: 2, Survivor: admintest.M1, LastIndex: 1000})

			s := newServer(b)
			s.Contents = fakeSearch{search: func() (missing []api.MissingContent) {
				if c.isMarked {
					b.Must(command.KindContentLost, command.ContentLost{IDs: []mail.ID{id}})
				}
				if c.isReturned {
					missing = append(missing, api.MissingContent{ID: id})
				}
				return missing
			}}

			err := s.CheckAdmission(t.Context(), "m2", false /* isWitness */)
			if err == nil || !strings.Contains(err.Error(), "the only copy of 1 message;") {
				t.Errorf("CheckAdmission = %v, want it to wait for m2's only copy of 1 message", err)
			}
		})
	}
}
