package replication

import "testing"

func TestOnlyAncestorsAndTheInboxPassOnTheirACL(t *testing.T) {
	for _, c := range []struct {
		name, parent string
		want         bool
	}{
		{"Junk", "INBOX", true},
		{"Team/Old", "Team", true},
		{"Team.2024.May", "Team", true},
		{"Junk E-mail", "Junk", false},
		{"Teams", "Team", false},
		{"Trash", "Team", false},
	} {
		if got := mayInheritFrom(c.name, c.parent); got != c.want {
			t.Errorf("mayInheritFrom(%q, %q) = %t, want %t", c.name, c.parent, got, c.want)
		}
	}
}
