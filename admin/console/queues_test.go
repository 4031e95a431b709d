package console

import (
	"testing"
	"time"

	"mailraft/admin/api"
)

func TestQueueShowsAWiderSuspension(t *testing.T) {
	snap := snapshot{clock: newClock(now), Status: new(newStatus())}
	for suspended, want := range map[string]string{api.AllQueues: "when resumed", "db/DB1": "when resumed", "db/DB2": "now"} {
		line := describeQueues(snap, []api.Queue{
			{Name: "resubmit/DB1", Messages: 5, Recipients: 5},
			{Name: suspended, Suspended: true},
		})[0]
		if line.Next != want || (line.Mark == markWarn) == (want == "now") {
			t.Errorf("%s is suspended: got mark %q and next attempt %q, want %q", suspended, line.Mark, line.Next, want)
		}
	}
}

// The responding member has no mail for these destinations, and the members
// that do have stopped making attempts.
func TestQueueShowsDelaysOnOtherMembers(t *testing.T) {
	st := newStatus()
	st.Flow.Out = []api.Outflow{
		{Queue: "relay/smtp://down.test:25", State: api.FlowDown},
		{Queue: "relay/smtp://slow.test:25", State: api.FlowSlow},
		{Queue: "relay/mx:", State: api.FlowDown},
	}
	snap := snapshot{clock: newClock(now), Status: &st}

	for _, tt := range []struct {
		queue      string
		age        time.Duration
		mark, next string
	}{
		{"relay/smtp://down.test:25", time.Second, markNo, "as soon as it responds"},
		{"relay/smtp://slow.test:25", time.Second, markWarn, "now"},
		{"relay/mx:healthy.test", time.Second, markOK, "now"},
		{"relay/mx:stuck.test", time.Hour, markWarn, "now"},
		{"resubmit/DB1", time.Hour, markAgain, "now"},
	} {
		group := api.QueueGroup{Name: tt.queue, Messages: 5, Recipients: 5, Deferred: 1, Oldest: now.Add(-tt.age)}
		line := describeQueues(snap, []api.Queue{{QueueGroup: group}})[0]
		if line.Mark != tt.mark || line.Next != tt.next {
			t.Errorf("%s: got mark %q and next attempt %q, want %q and %q", tt.queue, line.Mark, line.Next, tt.mark, tt.next)
		}
	}
}
