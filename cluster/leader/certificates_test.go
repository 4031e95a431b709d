package leader

import (
	"testing"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestHasLapsed(t *testing.T) {
	const day = 24 * time.Hour
	joined := mail.At(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))
	for _, c := range []struct {
		name string
		f    tables.Peer
		days int
		want bool
	}{
		{"client before the end of the grace period", tables.Peer{Joined: joined, Role: tables.RoleReader}, 395, false},
		{"client after it", tables.Peer{Joined: joined, Role: tables.RoleReader}, 396, true},
	} {
		if got := hasLapsed(c.f, joined.Add(time.Duration(c.days)*day-time.Hour)); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
