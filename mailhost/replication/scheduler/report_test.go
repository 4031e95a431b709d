package scheduler

import "testing"

func TestSeedingDecision(t *testing.T) {
	tests := []struct {
		name                string
		stats               seedStats
		seeded, mostlyEmpty bool
	}{
		{name: "no users"},
		{name: "all synced", stats: seedStats{total: 3, enabled: 3, withMail: 3}, seeded: true},
		{name: "all synced, no mail yet", stats: seedStats{total: 3, enabled: 3}, seeded: true},
		{name: "one still syncing", stats: seedStats{total: 3, enabled: 3, withMail: 2, neverSynced: 1, pending: 1, unexcused: 1}},

		{name: "all disabled", stats: seedStats{total: 3}},
		{name: "some disabled, no mail synced", stats: seedStats{total: 3, enabled: 2}},
		{name: "some disabled, mail synced", stats: seedStats{total: 3, enabled: 2, withMail: 1}, seeded: true},

		{name: "one failure", stats: seedStats{total: 10, enabled: 10, withMail: 9, neverSynced: 1, unexcused: 1}, seeded: true},
		{name: "two failures in 199", stats: seedStats{total: 199, enabled: 199, withMail: 197, neverSynced: 2, unexcused: 2}},
		{name: "two failures in 200", stats: seedStats{total: 200, enabled: 200, withMail: 198, neverSynced: 2, unexcused: 2}, seeded: true},
		{name: "disabled accounts don't raise the limit", stats: seedStats{total: 200, enabled: 10, withMail: 8, neverSynced: 2, unexcused: 2}},

		{name: "half blocked by bad files", stats: seedStats{total: 10, enabled: 10, withMail: 5, neverSynced: 5}, seeded: true},
		{name: "most blocked by bad files", stats: seedStats{total: 10, enabled: 10, withMail: 4, neverSynced: 6}, mostlyEmpty: true},
		{name: "as many emptied as with mail", stats: seedStats{total: 2, enabled: 2, withMail: 1, emptied: 1, unexcused: 1}, seeded: true},
		{name: "more emptied than with mail", stats: seedStats{total: 10, enabled: 10, emptied: 1, unexcused: 1}, mostlyEmpty: true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := tt.stats.seeded(); got != tt.seeded {
				t.Errorf("seeded() = %v, want %v", got, tt.seeded)
			}
			if got := tt.stats.mostlyEmpty(); got != tt.mostlyEmpty {
				t.Errorf("mostlyEmpty() = %v, want %v", got, tt.mostlyEmpty)
			}
		})
	}
}
