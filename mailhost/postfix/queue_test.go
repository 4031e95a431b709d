package postfix

import (
	"testing"

	"mailraft/mailhost/hosttest"
)

func TestMessageStaysStuckDuringALongAttempt(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	const fresh = `{"queue_name": "active", "queue_id": "B"}` + "\n"

	var d Drain
	for i, queue := range []string{"deferred", "active", "active", "active"} {
		h.Outputs["postqueue -j"] = `{"queue_name": "` + queue + `", "queue_id": "A"}` + "\n" + fresh
		queued, stuck, err := d.Flush(t.Context())
		h.Must(err)

		if queued != 2 {
			t.Errorf("call %d: got %d messages, want 2", i, queued)
		}
		if want := []int{0, 0, 0, 1}[i]; stuck != want {
			t.Errorf("call %d: got %d stuck messages, want %d", i, stuck, want)
		}
	}
}
