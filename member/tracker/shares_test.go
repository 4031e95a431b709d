package tracker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestUntrustedNetworkHasDailyRecordQuota(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	tr.MaxSize = func(int64) int64 { return quotaDivisor * 100_000 }
	spellings := slices.Repeat([]string{strings.Repeat("x", 200) + "@example.test"}, 1000)
	accept := func(network, recipient string) mail.ID {
		id := b.accept(recipient, "hello")
		b.apply(func(t *tables.Tx) {
			e := t.OpenMessage(id)
			e.Trace.Client = mail.Client{Kind: mail.UntrustedClient, Name: network}
			e.Envelope.Recipients = spellings
			t.Save(e)
		})
		return id
	}
	first := accept("192.0.2.0/24", "first@example.test")
	second := accept("192.0.2.0/24", "second@example.test")
	third := accept("192.0.2.0/24", "third@example.test")
	accept("198.51.100.0/24", "other@example.test")
	follow(t, tr)
	b.deliver(first)
	b.deliver(second)
	follow(t, tr)
	b.at.Time = b.at.Time.Add(24 * time.Hour)
	accept("192.0.2.0/24", "tomorrow@example.test")
	follow(t, tr)
	b.deliver(third) // a new day's quota doesn't give yesterday's messages a record
	follow(t, tr)

	want := []string{"tomorrow@example.test pending", "other@example.test pending", "first@example.test delivered"}
	if got := search(t, tr, api.Filter{}); !slices.Equal(got, want) {
		t.Errorf("records = %q, want %q", got, want)
	}
}
