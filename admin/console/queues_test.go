package console

import (
	"testing"

	"mailraft/admin/api"
)

func TestQueueShowsAWiderSuspension(t *testing.T) {
	snap := snapshot{clock: newClock(now), Status: new(newStatus())}
	for suspended, want := range map[string]string{api.AllQueues: "when resumed", "db/DB1": "when resumed", "db/DB2": "now"} {
		line := describeQueues(snap, []api.Queue{
			{QueueGroup: api.QueueGroup{Name: "resubmit/DB1", Messages: 5, Recipients: 5}},
			{QueueGroup: api.QueueGroup{Name: suspended}, Suspended: true},
		})[0]
		if line.Next != want || (line.Mark == markWarn) == (want == "now") {
			t.Errorf("%s is suspended: got mark %q and next attempt %q, want %q", suspended, line.Mark, line.Next, want)
		}
	}
}
