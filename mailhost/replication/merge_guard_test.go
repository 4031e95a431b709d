package replication

import (
	"slices"
	"testing"
)

func TestOnlyRepeatedDuplicationSuspendsAMerge(t *testing.T) {
	inbox := func(s Side, guids string) (all copies) {
		for _, guid := range guids {
			all = append(all, message{Folder: "INBOX", GUID: string(guid), side: s})
		}
		return all
	}
	both := func(local, peer string) copies { return slices.Concat(inbox(Local, local), inbox(Peer, peer)) }
	tombstones := func(n int) copies { return slices.Repeat(copies{{Folder: "Expunged", GUID: "a", isExpunged: true}}, n) }

	for _, tt := range []struct {
		name     string
		attempts []copies // the mailbox before each attempt
		want     bool
	}{
		{"mail keeps arriving", []copies{both("a", "x"), both("ab", "x"), both("abc", "x")}, false},
		{"a slow merge copies existing duplicates", []copies{both("", "aabb"), both("aa", "aabb"), both("aabb", "aabb")}, false},
		{"one attempt adds a copy", []copies{both("aa", "b"), both("aabb", "b"), both("aabb", "b")}, false},
		{"the user keeps moving a message", []copies{tombstones(1), tombstones(2), tombstones(3)}, false},
		{"copies multiply locally", []copies{both("a", "a"), both("aa", "a"), both("aaa", "a")}, true},
		{"copies multiply on the peer", []copies{both("a", "a"), both("a", "aa"), both("a", "aa"), both("a", "aaa")}, true},
		{"deleted mail multiplies", []copies{tombstones(8), tombstones(16), tombstones(32)}, true},
	} {
		var c checkpoint
		for _, all := range tt.attempts {
			c.recordMergeAttempt(countExtraCopies(all))
		}
		if got := c.MergeAttempts.isMultiplying(); got != tt.want {
			t.Errorf("%s: isMultiplying = %t, want %t", tt.name, got, tt.want)
		}
	}
}
