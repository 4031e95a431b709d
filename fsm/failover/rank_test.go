package failover

import (
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestSortCopies(t *testing.T) {
	through := map[string]mail.Time{"b": 9, "d": 5, "e": 7, "f": 7}
	for name, c := range map[string]struct {
		copies []tables.Copy
		want   string
	}{
		"preference, then completeness, then name": {[]tables.Copy{{Name: "c"}, {Name: "d", Preference: 2}, {Name: "f", Preference: 2}, {Name: "e", Preference: 2}, {Name: "g", Preference: 1}}, "gefdc"},
		"a copy without preference comes last":     {[]tables.Copy{{Name: "b"}, {Name: "c", Preference: 100}}, "cb"},
		"a lagged copy comes last":                 {[]tables.Copy{{Name: "b", Lag: 1000, Preference: 1}, {Name: "c"}}, "cb"},
	} {
		got := ""
		for _, x := range sortCopies(c.copies, through) {
			got += x.Name
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
