package admin

import (
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

// Even the totals for monitoring, which are otherwise cached, follow a command at once.
func TestQueueTotalsShowAChangeAtOnce(t *testing.T) {
	b := admintest.New(t)
	_, _, ready, _ := b.AcceptSamples()
	c := newClient(t, b)
	before := get[api.Status](t, c, "/v1/status", "recent", "true").Queue.Messages

	post[api.Change](t, c, "/v1/messages/remove", query("id", ready.String()), api.MessageRequest{})
	if after := get[api.Status](t, c, "/v1/status", "recent", "true").Queue.Messages; after != before-1 {
		t.Errorf("got %d messages after removing one of %d", after, before)
	}
}
