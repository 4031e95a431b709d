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

// newRecoveredBoundary returns a cluster that was recovered from m1, and a message
// that m2 and m3 had stored.
func newRecoveredBoundary(t *testing.T) (*admintest.Boundary, mail.ID) {
	b := admintest.New(t)
	id := b.AcceptOn(1, admintest.M2, admintest.M3)
	b.SetVoters(1)
	b.Must(command.KindRecover, command.Recover{Generation: 2, Survivor: admintest.M1, LastIndex: 1000})
	return b, id
}

func TestLostMemberIsAwaitedUntilItsMailIsKnownToBeIntact(t *testing.T) {
	for name, c := range map[string]struct {
		do        func(*admintest.Boundary, mail.ID)
		isRefused bool
	}{
		"m1 has all mail": {do: func(*admintest.Boundary, mail.ID) {}},
		"m1 found the mail": {do: func(b *admintest.Boundary, id mail.ID) {
			b.Must(command.KindContentLost, command.ContentLost{IDs: []mail.ID{id}})
			b.Must(command.KindContentLost, command.ContentLost{IDs: []mail.ID{id}, FoundOn: admintest.M1})
		}},
		"m1 checks after damage": {do: func(b *admintest.Boundary, _ mail.ID) { b.Member.Scrub.Urgent = true }, isRefused: true},
		"m4 doesn't report":      {do: func(b *admintest.Boundary, _ mail.ID) { b.Join(4, "m4") }, isRefused: true},
	} {
		t.Run(name, func(t *testing.T) {
			b, id := newRecoveredBoundary(t)
			c.do(b, id)
			if err := newServer(b).CheckAdmission(t.Context(), "m2", false /* isWitness */); (err != nil) != c.isRefused {
				t.Errorf("CheckAdmission = %v, want a refusal: %t", err, c.isRefused)
			}
		})
	}
}

func TestScrubDoesNotDelayALostMemberThatHadNoMail(t *testing.T) {
	b := admintest.NewTopology(t, pair...)
	b.AcceptOn(1, admintest.M1, admintest.M2)
	b.SetVoters(1)
	b.Must(command.KindRecover, command.Recover{Generation: 2, Survivor: admintest.M1, LastIndex: 1000})
	b.Member.Scrub.Urgent = true

	if err := newServer(b).CheckAdmission(t.Context(), "w1", true /* isWitness */); err != nil {
		t.Error(err)
	}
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
			b, id := newRecoveredBoundary(t)
			b.Member.Scrub.Urgent = true // must not hide the loss that's already known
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
