package console

import (
	"net/http/httptest"
	"testing"
	"time"

	"mailraft/admin/api"
)

func TestQueueShowsAWiderSuspension(t *testing.T) {
	snap := snapshot{clock: newClock(now), Status: new(newStatus())}
	for suspended, want := range map[string]string{api.AllQueues: "when resumed", "db/DB1": "when resumed", "db/DB2": "now"} {
		line := describeQueues(snap, []api.Queue{
			{Name: "resubmit/DB1", Messages: 5, Recipients: 5, NextAttempt: now},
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
		group := api.QueueGroup{Name: tt.queue, Messages: 5, Recipients: 5, Deferred: 1, NextAttempt: now, Oldest: now.Add(-tt.age)}
		line := describeQueues(snap, []api.Queue{{QueueGroup: group}})[0]
		if line.Mark != tt.mark || line.Next != tt.next {
			t.Errorf("%s: got mark %q and next attempt %q, want %q and %q", tt.queue, line.Mark, line.Next, tt.mark, tt.next)
		}
	}
}

func TestOpenQueuesPageRecountsALongQueueAfterAChange(t *testing.T) {
	for page, route := range map[string]string{"/queues": "/v1/queues", "/queues?by=error": "/v1/queues/summary"} {
		member := newFakeMember()
		c := &Console{members: memberPool{clients: []*api.Client{api.NewClient(member.serve(t))}}}
		r := &pageRequest{Console: c, Request: httptest.NewRequest("GET", page, nil), Status: new(newStatus())}
		update := func(queued, wantCounts int) {
			t.Helper()
			r.Status.Queue.Messages, c.events.loadedAt = queued, time.Time{}
			if _, err := r.loadQueues(); err != nil || member.countRequests(route) != wantCounts {
				t.Errorf("%s: counted the queue %d times, want %d (%v)", page, member.countRequests(route), wantCounts, err)
			}
		}

		update(100_000, 1)
		update(100_000, 1)
		member.set("GET /v1/events", api.List[api.BoundaryEvent]{Items: []api.BoundaryEvent{{Index: 99, Kind: "change"}}})
		update(100_000, 2)
		update(100_000, 2)
		update(0, 3)
	}
}
