package member

import (
	"testing"
	"time"
)

func TestTimeoutsFarApartAreNotAFailureStreak(t *testing.T) {
	now := time.Now()
	s := failureStreak{}.extend(now).extend(now.Add(time.Minute))
	if got := s.last.Sub(s.first); got != time.Minute {
		t.Errorf("failures a minute apart: streak = %v, want 1m", got)
	}
	s = s.extend(now.Add(3 * time.Hour))
	if got := s.last.Sub(s.first); got != 0 {
		t.Errorf("failure after a three-hour gap: streak = %v, want 0", got)
	}
}
