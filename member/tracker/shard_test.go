package tracker

import (
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

const otherShard = tables.FirstShard + 1

func hasRecord(t *testing.T, tr *Tracker, id mail.ID) bool {
	t.Helper()
	m, err := tr.loadRecord(id)
	if err != nil {
		t.Fatal(err)
	}
	return m != nil
}

func TestMemberRecordsItsShardOnceItKnowsIt(t *testing.T) {
	b := newBoundary(t)
	foreign := b.accept("first@example.org", "")
	own := b.accept("own@example.org", "")
	b.apply(func(tx *tables.Tx) {
		e := tx.OpenMessage(own)
		e.Shard = otherShard
		tx.Save(e)
	})
	tr := b.newTracker(1)
	isKnown := false
	tr.Shard = func() (tables.Shard, bool) { return otherShard, isKnown }
	follow(t, tr)
	if hasRecord(t, tr, own) {
		t.Error("member without a shard recorded a message")
	}
	isKnown = true
	follow(t, tr)
	if !hasRecord(t, tr, own) {
		t.Error("message in the member's own shard has no record")
	}
	if hasRecord(t, tr, foreign) {
		t.Error("message in another shard has a record")
	}
}

func TestRecordsAreBackfilledOnlyWithinShard(t *testing.T) {
	b := newBoundary(t)
	b.apply(func(tx *tables.Tx) { tx.PutMember(tables.Member{ID: 1, Name: "m1"}) })
	old := b.newTracker(1)
	id := b.accept("ann@example.org", "")
	b.deliver(id)
	follow(t, old)
	b.expire(id)
	for shard, want := range map[tables.Shard]bool{tables.FirstShard: true, otherShard: false} {
		tr := b.newTracker(2, old)
		tr.Shard = func() (tables.Shard, bool) { return shard, true }
		follow(t, tr)
		tr.backfillGap(t.Context(), new(backfillProgress))
		if got := hasRecord(t, tr, id); got != want {
			t.Errorf("member of shard %d: copied the record = %t, want the opposite", shard.Number(), got)
		}
	}
}
