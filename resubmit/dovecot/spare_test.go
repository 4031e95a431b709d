package dovecot

import "testing"

func TestOnlyNewMailSparesTheSearchForVanishedMessages(t *testing.T) {
	status := func(f folder) folders {
		return folders{local: {"INBOX": {GUID: "g", UIDNext: "5", Messages: "3"}}, peer: {"INBOX": f}}
	}
	earlier := status(folder{GUID: "g", UIDNext: "5", Messages: "3"})
	for name, c := range map[string]struct {
		now, earlier folders
		want         bool
	}{
		"a new message":           {status(folder{GUID: "g", UIDNext: "6", Messages: "4"}), earlier, true},
		"one new and one removed": {status(folder{GUID: "g", UIDNext: "6", Messages: "3"}), earlier, false},
		"a removed folder":        {status(folder{}), earlier, false},
		"the first round":         {earlier, folders{}, false},
	} {
		if got := c.now.hasOnlyGrown(c.earlier); got != c.want {
			t.Errorf("%s: hasOnlyGrown = %t, want %t", name, got, c.want)
		}
	}
}

func TestHigherUIDStaysIfBothServersHaveMovedAMessage(t *testing.T) {
	stored := []message{
		{side: local, GUID: "moved", Folder: "Trash", UID: "10"}, {side: peer, GUID: "moved", Folder: "Trash", UID: "9"},
		{side: local, GUID: "synchronized", Folder: "Trash", UID: "1"}, {side: peer, GUID: "synchronized", Folder: "Trash", UID: "1"},
		{side: local, GUID: "copied", Folder: "Trash", UID: "2"}, {side: local, GUID: "copied", Folder: "Trash", UID: "3"},
	}
	if steps := findDoubleMoves(stored); len(steps) != 1 || steps[0].loser[0] != stored[1] {
		t.Errorf("the steps are %+v, want one that puts UID 9 away", steps)
	}
}

func TestSecondCopyOnOneServerIsNoSuccess(t *testing.T) {
	stored := []message{{side: local, GUID: "g", Folder: "Trash"}, {side: peer, GUID: "g", Folder: "Trash"}, {side: peer, GUID: "g", Folder: "Trash"}}
	if _, found := findOneSided(stored, stored); !found {
		t.Error("the servers count as equal")
	}
}
