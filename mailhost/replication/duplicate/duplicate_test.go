package duplicate

import (
	"slices"
	"testing"

	"mailraft/internal/mail"
)

// Every rule is covered by at least one case. The tests in package scheduler
// run full sequences of steps and syncs.
func TestEachRuleChoosesItsStep(t *testing.T) {
	const before, arrival, after = 150, 200, 250 // of the newer delivery
	older := func(server int, folder string, saved int64) Entry {
		return Entry{Server: server, Folder: folder, IsTombstone: folder == "Expunged", Stamp: mail.Stamp{Activation: 1}, Saved: saved}
	}
	newer := Entry{Server: 1, Folder: "INBOX", Stamp: mail.Stamp{Activation: 2, Repeated: true}, Received: arrival, Saved: arrival}
	newerOnOther := newer
	newerOnOther.Server = 0
	filed, inInbox := older(0, "Archive", before), older(1, "INBOX", after)

	for name, c := range map[string]struct {
		others Entries
		want   Step
	}{
		"1: filed":   {others: Entries{filed}, want: Step{Losers: Entries{filed}, Keepers: Entries{newer}, Folder: "Archive"}},
		"1: deleted": {others: Entries{older(0, "Expunged", after)}, want: Step{Losers: Entries{newer}}},

		"2: the older stays": {others: Entries{inInbox}, want: Step{Losers: Entries{newer}, Keepers: Entries{inInbox}}},
		"2: one server has only the newer": {
			others: Entries{inInbox, newerOnOther}, want: Step{Losers: Entries{inInbox}, Keepers: Entries{newerOnOther, newer}}},

		"3: deleted before": {others: Entries{older(1, "Expunged", before)}, want: Step{Losers: Entries{newer}}},

		"none: deleted as a duplicate": {others: Entries{older(1, "Expunged", after)}},
		"none: moved to the trash":     {others: Entries{older(1, "Trash", after)}},
	} {
		got := ChooseStep(append(c.others, newer))
		if !slices.Equal(got.Losers, c.want.Losers) || !slices.Equal(got.Keepers, c.want.Keepers) || got.Folder != c.want.Folder {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
