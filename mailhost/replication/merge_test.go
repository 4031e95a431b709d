package replication

import (
	"slices"
	"testing"
)

func TestOnlyUnrelatedFoldersWithTheSameNameAreMerged(t *testing.T) {
	f := statusBySide{
		Local: {"INBOX": {GUID: "1"}, "Sent": {GUID: "2"}, "2025": {GUID: "4"}, "Work": {GUID: "5"}, "Drafts": {GUID: "6"}},
		Peer:  {"INBOX": {GUID: "1"}, "Sent": {GUID: "3"}, "Work": {GUID: "4"}}, // Work was renamed to 2025, and created again
	}
	if got := f.findNameConflicts(); !slices.Equal(got, []string{"Sent"}) {
		t.Errorf("conflicts: %v", got)
	}
}
