package tracker

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

func TestWordsAreFoundInAddressesAndSubjects(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	ids := []mail.ID{
		b.accept("anna@example.org", "Monatsrechnung für MÄRZ"),
		b.accept("johanna@example.org", "ABC社の請求書を送ります"),
		b.accept("bmeier@lieferant.test", "Invoice"),
	}
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(ids[2])
		e.Trace.Forwarded = mail.Forwarded{Address: "203.0.113.5", ID: "4C1B2DE52D"}
		t.Save(e)
	})
	const anna, johanna, meier = "anna@example.org delivered", "johanna@example.org delivered", "bmeier@lieferant.test delivered"
	check := func(when string) {
		for _, c := range []struct {
			query api.Filter
			want  []string
		}{
			{api.Filter{Search: "Anna"}, []string{johanna, anna}},
			{api.Filter{Search: "anna@example.org"}, []string{anna}},
			{api.Filter{Search: "<anna@example.org>"}, []string{anna}},
			{api.Filter{Search: "meier lieferant"}, []string{meier}},
			{api.Filter{Search: "4C1B2DE52D"}, []string{meier}},
			{api.Filter{Client: "203.0.113.5"}, []string{meier}},
			{api.Filter{Search: "@liefer*"}, []string{meier}},
			{api.Filter{Search: "anna@example.org rechnung märz"}, []string{anna}},
			{api.Filter{Search: "anna@example.org @example.net"}, []string{anna}},
			{api.Filter{Search: "anna@example.org @lieferant.test"}, nil},
			{api.Filter{Search: "anna invoice"}, nil},
			{api.Filter{Search: "DB1"}, nil}, // appears in the record, but not in an address
			{api.Filter{Search: "2@example.net"}, []string{anna}},
			{api.Filter{Search: "請求書"}, []string{johanna}},
			{api.Filter{Subject: "請求書 abc"}, []string{johanna}},
			{api.Filter{Subject: "書請"}, nil},
		} {
			if got := search(t, tr, c.query); !slices.Equal(got, c.want) {
				t.Errorf("%s, %q: found %q, want %q", when, c.query.Search+c.query.Subject, got, c.want)
			}
		}
	}
	for _, id := range ids {
		b.deliver(id)
	}
	check("not recorded yet")
	follow(t, tr)
	check("in the Safety Net")
	for _, id := range ids {
		b.expire(id)
	}
	check("expired")
}

func TestWordsAreNotFoundInUntrackedSubjects(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.accept("anna@example.org", "secret")
	follow(t, tr)
	b.apply(func(tx *tables.Tx) { tx.PutParam("tracking-subjects", "false") })
	if got := search(t, tr, api.Filter{Search: "secret"}); got != nil {
		t.Errorf("found %q", got)
	}
}

// resubmit adds a pending resubmission of a message.
func (b *boundary) resubmit(original mail.ID, recipient string) mail.ID {
	id := b.accept(recipient, "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Origin, e.Request = original, 1
		t.Save(e)
	})
	return id
}

func TestResubmittedMessageIsListedOnce(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	original := b.accept("anna@example.org", "")
	b.deliver(original)
	b.deliver(b.resubmit(original, "anna@example.org"))
	again := b.resubmit(original, "anna@example.org")
	moved := b.resubmit(original, "moved@example.org")
	b.deliver(moved)
	follow(t, tr)
	for name, c := range map[string]struct {
		query api.Filter
		want  mail.ID
	}{
		"all mail":                       {api.Filter{}, original},
		"waiting mail":                   {api.Filter{States: []api.State{api.StatePending}}, again},
		"a recipient that got it later":  {api.Filter{Search: "moved"}, moved},
		"a period without the first one": {api.Filter{Search: "anna", NewerThan: api.MomentAt(again.Time())}, again},
	} {
		c.query.Limit = 1 // so that the resubmissions aren't on the same page as the original
		found, err := tr.SearchAll(t.Context(), c.query)
		if err != nil || len(found.Items) != 1 || found.Items[0].ID != c.want || found.More {
			t.Fatalf("%s: found %+v (%v), want only %s", name, found, err, c.want)
		}
		if got := found.Items[0].Detail.Recipients[0].ResubmitState; c.want == original && got != api.StatePending {
			t.Errorf("original shows its latest resubmission as %q, want pending", got)
		}
	}
}

func TestASearchMergesTheRecordsOfAllShards(t *testing.T) {
	b := newBoundary(t)
	tr, other := b.newTracker(1), b.newTracker(2)
	other.Shard = func() (tables.Shard, bool) { return otherShard, true }
	stubPeerSearch(tr, other.HandleSearch)
	foreign, own := b.accept("anna@example.org", ""), b.accept("anna@example.org", "")
	b.apply(func(tx *tables.Tx) {
		e := tx.OpenMessage(foreign)
		e.Shard = otherShard
		tx.Save(e)
	})
	follow(t, tr)
	follow(t, other)
	b.resubmit(foreign, "anna@example.org") // has no record yet, so both members find it in the state
	found, ids := searchAll(t, tr, 10)
	if want := []mail.ID{own, foreign}; !slices.Equal(ids, want) {
		t.Errorf("found %v, want %v", ids, want)
	}
	if found.Since != foreign.Time() {
		t.Errorf("the records begin at %s, want the time of the other shard", found.Since)
	}
}

func TestAQueuedMessageIsFoundAfterItsRecordHasExpired(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.accept("anna@example.org", "")
	follow(t, tr)
	b.at.Time = b.at.Time.Add(40 * 24 * time.Hour)
	b.accept("bob@example.org", "")
	follow(t, tr)
	if err := tr.trim(); err != nil {
		t.Fatal(err)
	}
	if got := search(t, tr, api.Filter{Search: "anna"}); len(got) != 1 {
		t.Errorf("found %q", got)
	}
}

func TestSearchReportsTimeoutAndCanResume(t *testing.T) {
	here, there := newBoundary(t), newBoundary(t)
	tr, other := here.newTracker(1), there.newTracker(2)
	stubPeerSearch(tr, other.HandleSearch)
	tr.sourceBudget, tr.maxSearchDuration, other.sourceBudget = 0, 0, 0
	const messages = 12
	var want []mail.ID
	for i := range messages { // the members take turns, and the newest messages have no record yet
		b := []*boundary{here, there}[i%2]
		if i%3 == 0 {
			want = append(want, b.acceptBatch(2, "anna@example.org")...)
		} else {
			b.accept("bob@example.org", "")
		}
		here.at, there.at = b.at, b.at
		if i == messages/2 {
			follow(t, tr)
			follow(t, other)
		}
	}
	slices.Reverse(want)
	var got []mail.ID
	q := api.Filter{Search: "anna", Limit: math.MaxInt}
	for round := range messages {
		found, err := tr.SearchAll(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		if round == 0 && !found.More {
			t.Fatal("search didn't stop early")
		}
		if found.TimedOut != found.More {
			t.Fatalf("timed out: %v, more: %v", found.TimedOut, found.More)
		}
		for _, m := range found.Items {
			got = append(got, m.ID)
		}
		if q.Before = found.Next; !found.More {
			break
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("found %v, want %v", got, want)
	}
}

// BenchmarkSearchWithoutMatch measures how many records per second a substring
// search reads.
func BenchmarkSearchWithoutMatch(b *testing.B) {
	const records = 100_000
	state := newBoundary(b)
	tr := state.newTracker(1)
	tr.sourceBudget = sourceBudget
	for i := range records {
		m := sampleMessage()
		m.ID, m.Fields.Subject = mail.NewID(state.at.Time.Add(-time.Duration(i)*time.Second), uint64(i), 0), fmt.Sprint("Invoice ", i)
		r, err := NewRecord(m, true)
		if err == nil {
			err = tr.Store.Write([]tracking.Record{r}, nil)
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	if err := tr.Store.Flush(); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if found, err := tr.SearchAll(b.Context(), api.Filter{Search: "lieferant", Limit: 50}); err != nil || found.More {
			b.Fatalf("%+v: %v", found, err)
		}
	}
	b.ReportMetric(float64(records*b.N)/b.Elapsed().Seconds(), "records/s")
}

func TestRecordsOfSubaddressesAreFoundByTheirUser(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	b.apply(func(t *tables.Tx) {
		t.PutDomain(directory.Domain{Name: "*", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"})
	})
	for _, to := range []string{"anna+shop@example.org", "anna-lena@example.org"} {
		id := b.accept(to, "")
		b.deliver(id)
		follow(t, tr)
		b.expire(id)
	}

	const anna = "anna@example.org"
	for _, query := range []api.Filter{{Recipient: anna}, {Address: anna}, {Search: anna}} {
		if got := search(t, tr, query); !slices.Equal(got, []string{"anna+shop@example.org delivered"}) {
			t.Errorf("%+v finds %q", query, got)
		}
	}
}

func (b *boundary) fail(id mail.ID) {
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(id)
		e.Status, e.Finished = tables.StatusAcknowledged, t.Now()
		e.Recipients[0].State, e.Recipients[0].Done = tables.Failed, t.Now()
		t.Save(e)
	})
}

func TestFailuresAreFoundByWhenTheyHappened(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	id := b.accept("gone@example.org", "")
	follow(t, tr)
	b.at.Time = b.at.Time.Add(3 * time.Hour)
	b.fail(id)

	failed, at := []api.State{api.StateFailed}, b.at.Time
	moment := func(d time.Duration) api.Moment { return api.MomentAt(at.Add(d)) }
	for _, when := range []string{"before it is recorded", "after its hold time"} {
		for name, c := range map[string]struct {
			query api.Filter
			want  int
		}{
			"since the last poll":   {api.Filter{States: failed, NewerThan: moment(-time.Minute)}, 1},
			"around the failure":    {api.Filter{States: failed, NewerThan: moment(0), OlderThan: moment(time.Second)}, 1},
			"around the arrival":    {api.Filter{States: failed, NewerThan: moment(-4 * time.Hour), OlderThan: moment(-time.Hour)}, 1},
			"between the two":       {api.Filter{States: failed, NewerThan: moment(-time.Hour), OlderThan: moment(0)}, 0},
			"after the failure":     {api.Filter{States: failed, NewerThan: moment(time.Millisecond)}, 0},
			"without asking for it": {api.Filter{NewerThan: moment(-time.Minute)}, 0},
		} {
			if got := search(t, tr, c.query); len(got) != c.want {
				t.Errorf("%s, %s: found %q, want %d", when, name, got, c.want)
			}
		}
		follow(t, tr)
		b.apply(func(t *tables.Tx) {
			if e := t.OpenMessage(id); e != nil {
				t.Drop(e)
			}
		})
	}
}

func TestQueueIDFindsItsPieces(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	original, piece := b.accept("anna@example.org", ""), b.accept("bob@example.org", "")
	b.apply(func(t *tables.Tx) {
		e := t.OpenMessage(piece)
		e.Parent, e.Envelope.Recipients, e.Recipients[0].Original = original, nil, "all@example.org"
		t.Save(e)
	})
	b.deliver(original)
	b.deliver(piece)
	follow(t, tr)

	found, err := tr.SearchAll(t.Context(), api.Filter{IDs: []mail.ID{original}, Limit: 10})
	if err != nil || len(found.Items) != 2 {
		t.Errorf("found %+v (%v), want the message and its piece", found, err)
	}
	for _, f := range []api.Filter{{Search: "all@example.org"}, {Recipient: "all@example.org"}, {Address: "all@example.org"}} {
		if got := search(t, tr, f); len(got) != 1 {
			t.Errorf("%+v found %q, want the piece", f, got)
		}
	}
}

func TestAPollOnlyReadsRecentFailures(t *testing.T) {
	b := newBoundary(t)
	counted := &countingState{boundary: b}
	tr := newTracker(t, counted, 1)
	var ids []mail.ID
	for range 10 {
		ids = append(ids, b.accept("gone@example.org", ""))
	}
	for _, id := range ids {
		b.at.Time = b.at.Time.Add(time.Hour)
		b.fail(id)
		b.apply(func(*tables.Tx) {})
		follow(t, tr)
	}

	restarted, err := New(tr.Config)
	if err != nil {
		t.Fatal(err)
	}
	restarted.sourceBudget = time.Hour

	// After a restart, the earlier records may come from a release without termFailure.
	poll := api.Filter{States: []api.State{api.StateFailed}, NewerThan: api.MomentAt(b.at.Time.Add(-time.Hour - 5*time.Second))}
	for tracker, want := range map[*Tracker]int{tr: 2, restarted: len(ids)} {
		counted.reads = 0
		if got := search(t, tracker, poll); len(got) != 2 || counted.reads != want {
			t.Errorf("found %d failures in %d messages, want 2 in %d", len(got), counted.reads, want)
		}
	}
}

func TestASearchForQueuedMailSkipsTheSafetyNet(t *testing.T) {
	b := newBoundary(t)
	counted := &countingState{boundary: b}
	tr := newTracker(t, counted, 1)
	b.accept("waiting@example.org", "")
	for range 10 {
		b.deliver(b.accept("anna@example.org", ""))
	}

	if got := search(t, tr, api.Filter{States: []api.State{api.StatePending}}); len(got) != 1 || counted.reads != 1 {
		t.Errorf("found %q in %d messages, want one in one", got, counted.reads)
	}
}
