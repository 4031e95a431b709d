package queue

import (
	"fmt"
	"testing"

	"mailraft/internal/mail"
)

// Destinations are served round-robin, with resubmitted messages last.
func TestRotateDestinations(t *testing.T) {
	keys := []mail.QueueKey{"db/A", "db/B", "relay/x", "resubmit/A", "resubmit/B"}
	for last, want := range map[mail.QueueKey]string{
		"": "db/A db/B relay/x resubmit/A resubmit/B", "db/A": "db/B relay/x db/A resubmit/A resubmit/B", "db/AB": "db/B relay/x db/A resubmit/A resubmit/B",
		"relay/x": "db/A db/B relay/x resubmit/A resubmit/B", "resubmit/A": "db/A db/B relay/x resubmit/A resubmit/B",
	} {
		if got := fmt.Sprint(rotateDestinations(keys, last)); got != "["+want+"]" {
			t.Errorf("after %q: %s, want %s", last, got, want)
		}
	}
}
