package repair

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const otherShard = tables.FirstShard + 1

// inTwoShards assigns messages 0 and 1 to the first shard and the rest to
// another. This member is a stand-in for message 2.
func inTwoShards(n int, m *tables.Message) {
	if n >= 2 {
		m.Shard = otherShard
	}
	if n == 2 {
		m.Holders = []mail.MemberID{self}
	}
}

// withRow is a State that replaces this member's row with row, or omits it if
// row is nil.
type withRow struct {
	State
	row atomic.Pointer[tables.Member]
}

func (s *withRow) Settings() *tables.Settings {
	if row := s.row.Load(); row != nil {
		return &tables.Settings{Members: []tables.Member{*row}}
	}
	return &tables.Settings{}
}

// listStored returns the message numbers in [0, messages) whose content is on disk.
func listStored(r *Repairer, messages int) (stored []int) {
	for n := range messages {
		if _, ok := r.Content.Stat(contentID(n)); ok {
			stored = append(stored, n)
		}
	}
	return stored
}

func TestNewMemberScansWhenItKnowsItsShard(t *testing.T) {
	for name, c := range map[string]struct {
		row  tables.Member
		want []int
	}{
		"first shard": {row: tables.Member{ID: self}, want: []int{0, 1, 2}},
		"other shard": {row: tables.Member{ID: self, Shard: otherShard}, want: []int{2, 3, 4}},
		"witness":     {row: tables.Member{ID: self, Witness: true}, want: []int{2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const messages = 5
				r, stop := newDisk(t, messages, inTwoShards).open()
				defer stop()
				state := &withRow{State: r.State}
				r.State = state
				r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
				time.Sleep(time.Minute)
				if all, active := r.Complete(); all != 0 || active != 0 {
					t.Errorf("complete up to %d and %d before the shard is known", all, active)
				}
				state.row.Store(&c.row)
				time.Sleep(time.Minute)
				if got := listStored(r, messages); !slices.Equal(got, c.want) {
					t.Errorf("fetched messages %v, want %v", got, c.want)
				}
				if all, _ := r.Complete(); all != messages {
					t.Errorf("complete up to %d, want %d", all, messages)
				}
			})
		})
	}
}

func foundElsewhere(_ int, m *tables.Message) {
	m.ContentLost, m.Holders = true, []mail.MemberID{self + 1}
}

func TestFoundContentIsFetchedOnlyByItsShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ofAnotherMember := func(_ int, m *tables.Message) { m.Primary = self + 1 }
		r, stop := newDisk(t, 4, inTwoShards, ofAnotherMember, foundElsewhere).open()
		defer stop()
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		if got := listStored(r, 4); !slices.Equal(got, []int{0, 1}) {
			t.Errorf("fetched messages %v, want [0 1]", got)
		}
	})
}

func TestFoundContentIsFetchedByAPrimaryServerOfAnotherShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handedOver := func(_ int, m *tables.Message) { m.Shard, m.Primary = otherShard, self }
		r, stop := newDisk(t, 1, handedOver, foundElsewhere).open()
		defer stop()
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		if len(listStored(r, 1)) == 0 {
			t.Error("the content was not fetched")
		}
	})
}

func TestRemovalOnlyRisksContentAssignedToTheMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 5, inTwoShards).open()
		defer stop()
		missing, err := r.FindMissingContent(t.Context(), self)
		if err != nil || len(missing) != 3 {
			t.Errorf("%d messages would be lost, want 3; error: %v", len(missing), err)
		}
	})
}
