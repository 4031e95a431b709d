package replication

import (
	"slices"
	"testing"
)

func TestOnlyRenumberingLeftoversAreRemoved(t *testing.T) {
	inFolder := func(name string, uids ...number) (all copies) {
		for _, uid := range uids {
			all = append(all, message{Folder: name, FolderGUID: name, UID: uid, GUID: "x"})
		}
		return all
	}

	for name, c := range map[string]struct {
		before, after copies
		tombstones    int
		want          []number
	}{
		"renumbered":                    {after: inFolder("INBOX", 7, 8), tombstones: 1, want: []number{8}},
		"renumbered without a leftover": {after: inFolder("INBOX", 7), tombstones: 1},
		"copied by the user":            {after: inFolder("INBOX", 7, 8)},
		"renumbered and copied":         {after: inFolder("INBOX", 7, 8, 9, 10), tombstones: 1, want: []number{10}},
		"two copies renumbered":         {after: inFolder("INBOX", 7, 8, 9, 10), tombstones: 2, want: []number{9, 10}},
		"old, and copied by the user":   {before: inFolder("INBOX", 1), after: inFolder("INBOX", 1, 8), tombstones: 1},
		"moved by the run, and copied":  {before: inFolder("Work", 1), after: inFolder("INBOX", 7, 8), tombstones: 1},
		"moved by the run, renumbered":  {before: inFolder("Work", 1), after: inFolder("INBOX", 7, 8), tombstones: 2, want: []number{8}},
		"in two folders":                {after: append(inFolder("INBOX", 7), inFolder("Work", 1)...), tombstones: 1},
	} {
		var got []number
		for _, s := range findReappeared(c.before, c.after, slices.Repeat(copies{{GUID: "x"}}, c.tombstones)) {
			for _, m := range s.loser {
				got = append(got, m.UID)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: removed UIDs %v, want %v", name, got, c.want)
		}
	}
}
