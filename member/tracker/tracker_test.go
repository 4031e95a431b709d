package tracker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/state"
	"mailraft/store/tracking"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// boundary is a replicated state that tests can add messages to.
type boundary struct {
	t  testing.TB
	db *state.DB
	at tables.Applied
}

func newBoundary(t testing.TB) *boundary {
	fatal := func(err error) { t.Error(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return &boundary{t: t, db: db, at: tables.Applied{Index: 1, Time: mail.At(time.Date(2026, 12, 21, 6, 0, 0, 0, time.UTC))}}
}

// View implements Config.State.
func (b *boundary) View() *tables.View {
	v := b.db.View()
	return &tables.View{Reader: v, Fatal: func(err error) { b.t.Error(err) }, V: v}
}

// viewer is a replicated state that doesn't cache its settings.
type viewer interface{ View() *tables.View }

// viewedState adapts a viewer to State.
type viewedState struct{ viewer }

func (s viewedState) Settings() *tables.Settings {
	v := s.View()
	defer v.Close()
	return v.Settings()
}

// apply advances the clock by a second and applies change.
func (b *boundary) apply(change func(*tables.Tx)) {
	b.at.Index++
	b.at.Time = b.at.Time.Add(time.Second)
	batch := b.db.NewBatch()
	tx := &tables.Tx{Reader: batch, Fatal: func(err error) { b.t.Error(err) }, Batch: batch, At: b.at, Log: hclog.NewNullLogger()}
	change(tx)
	tx.Put(tables.AppliedKey, b.at)
	batch.Commit()
}

func (b *boundary) accept(recipient, subject string) (id mail.ID) {
	b.apply(func(t *tables.Tx) {
		e := t.Create(mail.Content{ID: mail.ContentID{byte(b.at.Index)}, Size: 100})
		id, e.Status, e.Primary = e.ID, tables.StatusQueued, 1
		t.PutMember(tables.Member{ID: e.Primary, Name: "m1"})
		e.Envelope = mail.Envelope{ReversePath: "Sender@Example.net", Recipients: []string{recipient}}
		e.Trace = mail.Trace{Address: "192.0.2.7", User: "ann"}
		e.Fields = mail.Fields{MessageID: fmt.Sprintf("<%d@example.net>", b.at.Index), Subject: subject}
		e.Recipients = []tables.Recipient{{Address: recipient, Database: "DB1"}}
		t.Save(e)
	})
	return id
}

func (b *boundary) deliver(id mail.ID) {
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Status, e.Finished = tables.StatusAcknowledged, t.Now()
		e.Recipients[0].State, e.Recipients[0].Done = tables.Delivered, t.Now()
		t.Save(e)
	})
}

func (b *boundary) expire(id mail.ID) {
	b.apply(func(t *tables.Tx) { t.Drop(t.OpenMessage(id)) })
}

// newTracker returns a tracker with an empty store, which can backfill records
// from others.
func (b *boundary) newTracker(self mail.MemberID, others ...*Tracker) *Tracker {
	b.t.Helper()
	return newTracker(b.t, b, self, others...)
}

func newTracker(t testing.TB, state viewer, self mail.MemberID, others ...*Tracker) *Tracker {
	t.Helper()
	return openTracker(t, vfs.NewMem(), state, self, others...)
}

// openTracker returns a tracker whose store is on disk.
func openTracker(t testing.TB, disk vfs.FS, state viewer, self mail.MemberID, others ...*Tracker) *Tracker {
	t.Helper()
	store, err := tracking.Open(disk, "tracking", hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	tracker, err := New(Config{Self: self, Store: store, State: viewedState{state}, MayBackfill: func() bool { return true }, Logger: hclog.NewNullLogger(),
		MaxSize: func(int64) int64 { return 1 << 30 },
		Shard:   func() (tables.Shard, bool) { return tables.FirstShard, true },
		Peers: func() map[mail.MemberID]string {
			peers := map[mail.MemberID]string{}
			for _, o := range others {
				peers[o.Self] = o.Self.String()
			}
			return peers
		},
		Caller: copyCaller(func(ctx context.Context, addr string, request []byte) ([]byte, error) {
			i := slices.IndexFunc(others, func(o *Tracker) bool { return o.Self.String() == addr })
			return others[i].HandleCopy(ctx, pki.Identity{}, request)
		})})
	if err != nil {
		t.Fatal(err)
	}
	tracker.sourceBudget, tracker.maxSearchDuration = time.Hour, time.Hour // so that searches don't time out on a busy machine
	t.Cleanup(func() { _ = tracker.Close() })
	return tracker
}

func follow(t *testing.T, tr *Tracker) {
	t.Helper()
	if err := tr.Follow(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func search(t *testing.T, tr *Tracker, q api.Filter) (results []string) {
	t.Helper()
	q.Limit = 100
	page, err := tr.Search(t.Context(), q)
	found := page.Messages
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range found {
		results = append(results, m.Recipients[0].Address+" "+m.Recipients[0].State.String())
	}
	return results
}

func TestAMessageIsFoundBeforeAndAfterItHasExpired(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "Grüße from Rome")
	b.accept("bob@example.org", "lunch")
	queries := map[string]api.Filter{
		"ID": {IDs: []mail.ID{id}}, "filters without an index": {Search: "rom", States: []api.State{api.StateAll}, MaxSize: 1 << 30},
		"Message-ID": {MessageID: "2@example.net"}, "recipient": {Recipient: "Anna@example.org"}, "address": {Address: "<anna@example.org>"},
		"word": {Subject: "grüße"}, "words in another order": {Subject: "ROME from"}, "several conditions": {Sender: "@example.net", Client: "192.0.2.7", User: "Ann", Subject: "rome"},
	}
	check := func(when, want string) {
		t.Helper()
		for name, q := range queries {
			if got := search(t, tr, q); !slices.Equal(got, []string{want}) {
				t.Errorf("%s, by %s: found %q, want %q", when, name, got, want)
			}
		}
	}
	check("not recorded yet", "anna@example.org pending")
	follow(t, tr)
	check("recorded in the queue", "anna@example.org pending")
	b.deliver(id)
	check("delivered since it was recorded", "anna@example.org delivered")
	follow(t, tr)
	b.expire(id)
	check("expired", "anna@example.org delivered")
	if got := search(t, tr, api.Filter{Sender: "@example.net"}); !slices.Equal(got, []string{"bob@example.org pending", "anna@example.org delivered"}) {
		t.Errorf("search by sender found %q, want newest first", got)
	}
	patterns := api.Filter{Address: "B*@*.org", Sender: "*.net", States: []api.State{"failed", "pending"}}
	if got := search(t, tr, patterns); !slices.Equal(got, []string{"bob@example.org pending"}) {
		t.Errorf("patterns and several states: %q", got)
	}
	if got := search(t, tr, api.Filter{MinSize: 1 << 30}); got != nil {
		t.Errorf("search by size found %q, want nothing", got)
	}
	if got := search(t, tr, api.Filter{Recipient: "an*"}); !slices.Equal(got, []string{"anna@example.org delivered"}) {
		t.Errorf("pattern for a recipient: %q", got)
	}
	if got := search(t, tr, api.Filter{States: []api.State{"pending"}}); !slices.Equal(got, []string{"bob@example.org pending"}) {
		t.Errorf("pending messages: %q", got)
	}
	if got := search(t, tr, api.Filter{States: []api.State{"delivered"}, Recipient: "bob@example.org"}); got != nil {
		t.Errorf("search for an outcome that the recipient doesn't have found %q, want nothing", got)
	}
}

func TestADeliveredRecipientIsFoundWhileOthersArePending(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Recipients = append(e.Recipients, tables.Recipient{Address: "bob@example.org", Database: "DB1"})
		t.Save(e)
	})
	follow(t, tr)
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Recipients[0].State, e.Recipients[0].Done = tables.Delivered, t.Now()
		t.Save(e)
	})
	follow(t, tr)
	if got := search(t, tr, api.Filter{Recipient: "anna@example.org", States: []api.State{"delivered"}}); len(got) != 1 {
		t.Errorf("found %q, want the message with one delivered and one pending recipient", got)
	}
}

// Unlike a delivery, these outcomes don't update the record.
func TestOtherOutcomesAreFoundWhileRecipientsArePending(t *testing.T) {
	for _, outcome := range []tables.RecipientState{tables.Relayed, tables.Failed} {
		b := newBoundary(t)
		tr := b.newTracker(1)
		id := b.accept("anna@example.org", "")
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.Recipients[0] = tables.Recipient{Address: "anna@example.org", NextHop: "mx:example.org"}
			e.Recipients = append(e.Recipients, tables.Recipient{Address: "bob@down.example", NextHop: "mx:down.example"})
			t.Save(e)
		})
		follow(t, tr)
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.Recipients[0].State, e.Recipients[0].Done = outcome, t.Now()
			t.Save(e)
		})
		follow(t, tr)
		if got := search(t, tr, api.Filter{Recipient: "anna@example.org", States: []api.State{api.State(outcome.String())}}); len(got) != 1 {
			t.Errorf("found %q, want the message with one %s and one pending recipient", got, outcome)
		}
	}
}

func TestAliasIsFoundWithoutItsOwnRecipient(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Envelope.Recipients = append(e.Envelope.Recipients, "alias@example.org")
		t.Save(e)
	})
	follow(t, tr)
	if got := search(t, tr, api.Filter{Recipient: "alias@example.org"}); len(got) != 1 {
		t.Errorf("found %q, want the message to the alias and its mailbox", got)
	}
}

func TestAnIDFindsAnExpiredMessageAfterItsResubmissions(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	original, _, again := b.accept("anna@example.org", ""), b.accept("other@example.org", ""), b.accept("again@example.org", "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(again)
		e.Origin, e.Request = original, 1
		t.Save(e)
	})
	b.deliver(original)
	b.deliver(again)
	follow(t, tr)
	b.expire(again)
	b.expire(original)
	for name, c := range map[string]struct {
		q    api.Filter
		want []string
	}{
		"only the ID":         {api.Filter{IDs: []mail.ID{original}}, []string{"again@example.org delivered", "anna@example.org delivered"}},
		"with a recipient":    {api.Filter{IDs: []mail.ID{original}, Recipient: "anna@example.org"}, []string{"anna@example.org delivered"}},
		"with another result": {api.Filter{IDs: []mail.ID{original}, States: []api.State{"failed"}}, nil},
		"with a later start":  {api.Filter{IDs: []mail.ID{original}, NewerThan: api.MomentAt(again.Time())}, []string{"again@example.org delivered"}},
		"with an earlier end": {api.Filter{IDs: []mail.ID{original}, OlderThan: api.MomentAt(original.Time())}, nil},
	} {
		if got := search(t, tr, c.q); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, expected %q", name, got, c.want)
		}
	}
}

// countingState counts single-row reads.
type countingState struct {
	*boundary
	reads int
}

func (s *countingState) View() *tables.View {
	v := s.boundary.View()
	v.Tables.Reader = countingReader{v.Tables.Reader, &s.reads}
	return v
}

type countingReader struct {
	state.Reader
	reads *int
}

func (r countingReader) Get(key []byte) ([]byte, bool) {
	if bytes.HasPrefix(key, tables.Tab(tables.TabMessage)) {
		*r.reads++
	}
	return r.Reader.Get(key)
}

func TestAMessageWithManyOutcomesIsReadOnce(t *testing.T) {
	b := newBoundary(t)
	counted := &countingState{boundary: b}
	tr := newTracker(t, counted, 1)
	id := b.accept("all@example.org", "")
	follow(t, tr)
	for i := range 20 {
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.Recipients = append(e.Recipients, tables.Recipient{Address: fmt.Sprintf("u%d@example.org", i), Database: "DB1", State: tables.Delivered, Done: t.Now()})
			t.Save(e)
		})
	}
	follow(t, tr)
	if counted.reads != 1 {
		t.Errorf("message was read %d times, want 1", counted.reads)
	}
	if got := search(t, tr, api.Filter{Recipient: "u19@example.org"}); len(got) != 1 {
		t.Errorf("a search for its last recipient found %q", got)
	}
}

func TestADeliveryIsRecordedAlthoughARequestKeepsTheMessage(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.apply(func(t *tables.Tx) { t.PutDatabase(tables.Database{Name: "DB1"}) })
	id := b.accept("anna@example.org", "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.PinnedForRequest = 1
		t.Save(e)
	})
	follow(t, tr)
	b.deliver(id)
	follow(t, tr)
	b.expire(id)
	if got := search(t, tr, api.Filter{Recipient: "anna@example.org"}); !slices.Equal(got, []string{"anna@example.org delivered"}) {
		t.Errorf("after the hold time: %v", got)
	}
}

func TestARelayedRecipientIsRecordedAlthoughARequestKeepsTheMessage(t *testing.T) {
	b := newBoundary(t)
	b.apply(func(t *tables.Tx) { t.PutMember(tables.Member{ID: 1, Name: "m1"}) })
	tr := b.newTracker(1)
	relay := func(id mail.ID) {
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.Status, e.Finished = tables.StatusAcknowledged, t.Now()
			e.Recipients[0].State, e.Recipients[0].Done = tables.Relayed, t.Now()
			t.Save(e)
		})
	}
	var ids []mail.ID
	for _, address := range []string{"anna@example.org", "bob@example.org", "cy@example.org"} {
		ids = append(ids, b.accept(address, ""))
	}
	follow(t, tr)
	b.at.Time = b.at.Time.Add(72 * time.Hour)
	for _, id := range ids {
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.PinnedForRequest = 1
			t.Save(e)
		})
	}
	follow(t, tr)
	relay(ids[0])
	follow(t, tr)
	relay(ids[1])
	tr.aged = nil // as after a restart
	follow(t, tr)

	// The outcome must still be recorded if the first attempt to write it fails.
	relay(ids[2])
	closed := b.newTracker(2).Store
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	working := tr.Store
	tr.Store = closed
	if err := tr.Follow(t.Context()); err == nil {
		t.Error("writing to a closed store succeeded")
	}
	tr.Store = working
	follow(t, tr)

	for _, id := range ids {
		b.expire(id)
	}
	want := []string{"cy@example.org relayed", "bob@example.org relayed", "anna@example.org relayed"}
	if got := search(t, tr, api.Filter{}); !slices.Equal(got, want) {
		t.Errorf("after the hold time: %v", got)
	}
}

func TestNewMemberBackfillsRecords(t *testing.T) {
	b := newBoundary(t)
	old := b.newTracker(1)
	expired, held := b.accept("anna@example.org", "old"), b.accept("bob@example.org", "new")
	b.deliver(expired)
	follow(t, old)
	old.Reject(b.at.Time, rejectionOf("198.51.100.1"))
	b.expire(expired)
	follow(t, old)
	b.deliver(held)

	fresh := b.newTracker(2, old)
	follow(t, fresh)
	if got := search(t, fresh, api.Filter{}); !slices.Equal(got, []string{"bob@example.org delivered"}) {
		t.Errorf("before the backfill, found %q, want only bob's message", got)
	}
	fresh.backfillGap(t.Context(), &backfillProgress{})
	if got := search(t, fresh, api.Filter{}); !slices.Equal(got, []string{"bob@example.org delivered", "anna@example.org delivered"}) {
		t.Errorf("after the backfill, found %q, want both messages", got)
	}
	if b, err := old.HandleCopy(t.Context(), pki.Identity{}, mustEncode(t, copyRequest{gap{BeforeID: mail.NewID(b.at.Time.Add(time.Hour), 0, 0)}})); err != nil || len(b) == 0 {
		t.Errorf("member didn't return its records: %v", err)
	}
}

func TestNewMemberBackfillsRecordsThatOnePeerTrimmed(t *testing.T) {
	b := newBoundary(t)
	small, large := b.newTracker(1), b.newTracker(2)
	late := b.accept("late@example.org", "")
	for _, recipient := range []string{"anna@example.org", "bob@example.org"} {
		b.at.Time = b.at.Time.Add(24 * time.Hour)
		id := b.accept(recipient, "")
		b.deliver(id)
		for _, tr := range []*Tracker{small, large} {
			follow(t, tr)
			tr.backfillGap(t.Context(), &backfillProgress{})
		}
		b.expire(id)
	}
	if err := small.Store.Trim(b.at.Time, 1<<30); err != nil {
		t.Fatal(err)
	}
	b.deliver(late) // its record is older than the deleted one
	follow(t, small)
	b.expire(late)

	fresh := b.newTracker(3, small, large)
	follow(t, fresh)
	ask, isLargeDown := fresh.Caller.(copyCaller), true
	fresh.Caller = copyCaller(func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		if isLargeDown && addr == large.Self.String() {
			return nil, errors.New("down")
		}
		return ask(ctx, addr, request)
	})
	var c backfillProgress
	fresh.backfillGap(t.Context(), &c)
	if got := search(t, fresh, api.Filter{}); !slices.Equal(got, []string{"bob@example.org delivered", "late@example.org delivered"}) {
		t.Errorf("after backfilling from the member with the small disk, found %q, want two messages", got)
	}
	isLargeDown = false
	fresh.backfillGap(t.Context(), &c)
	if got := search(t, fresh, api.Filter{}); !slices.Equal(got, []string{"bob@example.org delivered", "anna@example.org delivered", "late@example.org delivered"}) {
		t.Errorf("after backfilling from both members, found %q, want three messages", got)
	}
	if missing := fresh.pos.Gap; missing != (gap{}) {
		t.Errorf("gap is still open: %+v", missing)
	}
}

// A new member starts with an empty state, and one that was down only receives
// the changes it missed after it has started.
func TestMemberDetectsMissingRecordsAfterCatchingUp(t *testing.T) {
	b := newBoundary(t)
	old := b.newTracker(1)
	lagging := b.newTracker(2, old)
	for _, away := range []time.Duration{0, 240 * time.Hour} {
		follow(t, lagging)
		b.at.Time = b.at.Time.Add(away)
		id := b.accept("anna@example.org", "")
		b.deliver(id)
		follow(t, old)
		b.expire(id)
		follow(t, lagging)
		lagging.backfillGap(t.Context(), &backfillProgress{})
		if got, want := search(t, lagging, api.Filter{}), search(t, old, api.Filter{}); !slices.Equal(got, want) {
			t.Errorf("after %s, got records %q, want %q", away, got, want)
		}
	}
}

// Suspended mail doesn't expire, so a member that's down can miss the outcome
// of a very old message.
func TestMemberBackfillsOutcomeOfLongSuspendedMail(t *testing.T) {
	b := newBoundary(t)
	b.apply(func(t *tables.Tx) { t.PutMember(tables.Member{ID: 1, Name: "m1"}) })
	running := b.newTracker(1)
	returning := b.newTracker(2, running)
	id := b.accept("anna@example.org", "")
	for range 7 * 2 {
		b.at.Time = b.at.Time.Add(12 * time.Hour)
		b.apply(func(*tables.Tx) {})
		follow(t, returning)
		returning.backfillGap(t.Context(), &backfillProgress{})
	}
	b.deliver(id)
	follow(t, running)
	b.at.Time = b.at.Time.Add(72 * time.Hour)
	b.expire(id)
	follow(t, returning)
	returning.backfillGap(t.Context(), &backfillProgress{})
	if got := search(t, returning, api.Filter{}); !slices.Equal(got, []string{"anna@example.org delivered"}) {
		t.Errorf("after the member returned, found %q, want anna's delivery", got)
	}
}

func TestRecordsAreDeletedWithinADayAfterTheirHoldTime(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "")
	b.deliver(id)
	follow(t, tr)
	b.expire(id)
	for _, c := range []struct{ days, records int }{{30, 1}, {31, 0}} {
		b.at.Time = id.Time().Add(time.Duration(c.days) * 24 * time.Hour)
		b.apply(func(*tables.Tx) {})
		if err := tr.trim(); err != nil {
			t.Fatal(err)
		}
		if got := search(t, tr, api.Filter{}); len(got) != c.records {
			t.Errorf("after %d days, found the wrong number of records: %q", c.days, got)
		}
	}
}

func TestQueuedMailIsFoundAfterTrackingWasSwitchedOff(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.accept("anna@example.org", "")
	follow(t, tr)
	b.apply(func(tx *tables.Tx) { tx.PutParam("tracking-hold-time", "0") })
	if err := tr.trim(); err != nil {
		t.Fatal(err)
	}
	b.apply(func(tx *tables.Tx) { tx.PutParam("tracking-hold-time", "30d") })
	follow(t, tr)
	if got := search(t, tr, api.Filter{}); !slices.Equal(got, []string{"anna@example.org pending"}) {
		t.Errorf("found %q", got)
	}
}

// Subjects remain in older records, and in the state for messages that are
// queued or in the Safety Net.
func TestSearchHidesUntrackedSubjects(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	expired := b.accept("anna@example.org", "secret")
	b.deliver(expired)
	follow(t, tr)
	b.expire(expired)
	b.accept("bob@example.org", "secret")
	follow(t, tr)
	b.accept("carl@example.org", "secret")
	if got := search(t, tr, api.Filter{Subject: "secret"}); len(got) != 3 {
		t.Errorf("with subjects tracked, found %q, want three messages", got)
	}
	b.apply(func(tx *tables.Tx) { tx.PutParam("tracking-subjects", "false") })
	if got := search(t, tr, api.Filter{Subject: "secret"}); got != nil {
		t.Errorf("found %q by subject", got)
	}
	page, err := tr.Search(t.Context(), api.Filter{Limit: 10})
	found := page.Messages
	if err != nil || len(found) != 3 {
		t.Fatalf("found %d messages: %v", len(found), err)
	}
	for _, m := range found {
		if m.Fields.Subject != "" {
			t.Errorf("the message to %s has the subject %q", m.Recipients[0].Address, m.Fields.Subject)
		}
	}
}

// A success DSN is sent after the message's last outcome.
func TestRecordIncludesDSN(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "")
	b.deliver(id)
	follow(t, tr)
	notice := b.accept("sender@example.net", "")
	b.apply(func(tx *tables.Tx) {
		e := tx.OpenMessage(notice)
		e.Origin = id
		tx.Save(e)
		e = tx.OpenMessage(id)
		e.RecordEvent(tables.Event{Kind: tables.EventDSN, At: tx.Now(), Text: notice.String()})
		tx.Save(e)
	})
	follow(t, tr)
	b.expire(id)
	page, err := tr.Search(t.Context(), api.Filter{Recipient: "anna@example.org", Limit: 1})
	found := page.Messages
	if err != nil || len(found) != 1 || len(found[0].Events) != 1 || found[0].Events[0].Text != notice.String() {
		t.Errorf("found %+v, want one message with the notice %s (%v)", found, notice, err)
	}
}

func TestCorruptRecordsAreRestoredFromPeers(t *testing.T) {
	b := newBoundary(t)
	intact := b.newTracker(1)
	damaged := b.newTracker(2, intact)
	id := b.accept("anna@example.org", "")
	b.deliver(id)
	follow(t, intact)
	follow(t, damaged)
	b.expire(id)
	b.accept("bob@example.org", "")
	damaged.Reject(b.at.Time.Add(time.Second), rejectionOf("198.51.100.1"))
	follow(t, damaged)

	damaged.Store = corruptStore(t, damaged.Store)
	if _, err := damaged.Search(t.Context(), api.Filter{Limit: 10}); err == nil {
		t.Fatal("search succeeded on a corrupt store")
	}
	if err := damaged.resetIfCorrupt(); err != nil {
		t.Fatal(err)
	}
	follow(t, damaged)
	damaged.backfillGap(t.Context(), &backfillProgress{})
	want := []string{" rejected", "bob@example.org pending", "anna@example.org delivered"}
	if got := search(t, damaged, api.Filter{}); !slices.Equal(got, want) {
		t.Errorf("after the repair, found %q, want %q", got, want)
	}
}

// corruptStore returns a store with corrupt records to use in place of intact.
func corruptStore(t *testing.T, intact *tracking.Store) *tracking.Store {
	t.Helper()
	dir := t.TempDir()
	store, err := tracking.Open(vfs.Default, dir, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	err = intact.Search(tracking.Query{}, func(r tracking.Record) bool { return store.Write([]tracking.Record{r}, nil) == nil })
	tables, _ := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err = errors.Join(err, store.Flush()); err != nil || len(tables) > 0 {
		t.Fatalf("tables before the flush: %q, %v", tables, err)
	}
	tables, _ = filepath.Glob(filepath.Join(dir, "*.sst"))
	for _, name := range tables {
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
	}
	return store
}

func TestNothingIsRecordedWithoutHoldTime(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	set := func(value string) { b.apply(func(tx *tables.Tx) { tx.PutParam("tracking-hold-time", value) }) }
	set("0")
	tr.Reject(b.at.Time, rejectionOf("198.51.100.1"))
	if err := tr.flush(false); err != nil { // as Run does
		t.Fatal(err)
	}
	set("30d")
	follow(t, tr)
	if got := search(t, tr, api.Filter{}); got != nil {
		t.Errorf("recorded %q", got)
	}

	tr.Reject(b.at.Time, rejectionOf("198.51.100.1", "anna@example.org"))
	set("0")
	if err := tr.trim(); err != nil {
		t.Fatal(err)
	}
	set("30d")
	tr.Reject(b.at.Time, rejectionOf("198.51.100.1", "bob@example.org"))
	if got := search(t, tr, api.Filter{}); !slices.Equal(got, []string{"bob@example.org rejected"}) {
		t.Errorf("found %q after all records were deleted", got)
	}
}

func mustEncode(t *testing.T, v any) []byte {
	t.Helper()
	b, err := tables.Enc.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// copyCaller is a link.Caller that only handles backfill requests.
type copyCaller func(ctx context.Context, addr string, request []byte) ([]byte, error)

func (c copyCaller) Call(ctx context.Context, addr string, _ byte, body []byte) ([]byte, error) {
	return c(ctx, addr, body)
}

// Every write would cost several fsyncs at the next flush.
func TestIdleTrackerRarelyWrites(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.deliver(b.accept("anna@example.org", "lunch"))
	positions := map[string]bool{}
	for range 60 {
		b.at.Time = b.at.Time.Add(19 * time.Second)
		b.apply(func(*tables.Tx) {})
		follow(t, tr)
		stored, err := tr.Store.Position()
		if err != nil {
			t.Fatal(err)
		}
		positions[string(stored)] = true
	}
	if len(positions) != 2 {
		t.Errorf("%d positions were stored in 20 minutes, want one in ten minutes", len(positions))
	}
}

func TestRecordsSurviveAStartupClockStepForOneHoldTime(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("anna@example.org", "")
	b.deliver(id)
	follow(t, tr)
	b.expire(id)

	nextYear := b.at.Time.Add(365 * 24 * time.Hour)
	step := tables.ClockStep{From: b.at.Time, To: nextYear, PausedUntil: nextYear.Add(48 * time.Hour)}
	for i, now := range []mail.Time{step.To, step.PausedUntil} {
		b.at.Time = now
		b.apply(func(t *tables.Tx) { t.PutBoundary(tables.Boundary{ClockStep: step}) })
		if err := tr.trim(); err != nil {
			t.Fatal(err)
		}
		if got := search(t, tr, api.Filter{}); len(got) != 1-i {
			t.Errorf("at %s, found %q", now, got)
		}
	}
}
