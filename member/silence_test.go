package member

import (
	"testing"
	"time"
)

func TestTimeoutsFarApartAreNotAFailureStreak(t *testing.T) {
	now := time.Now()
	s := failureStreak{}.extend(now).extend(now.Add(time.Minute))
	if got := s.last.Sub(s.first); got != time.Minute {
		t.Errorf("two requests a minute apart are a silence of %v", got)
	}
	s = s.extend(now.Add(3 * time.Hour))
	if got := s.last.Sub(s.first); got != 0 {
		t.Errorf("a request after three hours is a silence of %v", got)
	}
}
