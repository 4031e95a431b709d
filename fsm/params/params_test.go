package params

import "testing"

func TestNormalizedValuesAreAcceptedBySet(t *testing.T) {
	for _, c := range []struct{ name, typed, want string }{
		{"safety-net-hold-time", "3 days", "3d"},
		{"safety-net-hold-time", " 72h ", "72h"},
		{"retry-schedule", "1m, 5 min,1 hour", "1m,5m,1h"},
		{"min-voters", "3 ", "3"},
	} {
		d, _ := Lookup(c.name)
		if got := d.Normalize(c.typed); got != c.want || d.Set(new(Params), got) != nil {
			t.Errorf("%s=%q: got %q, want %q", c.name, c.typed, got, c.want)
		}
	}
}
