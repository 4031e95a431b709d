package console

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestRequestPageCountsDeliveriesSkippedByShadowRequests(t *testing.T) {
	request := api.OneRequest{Request: api.Request{ID: "8", State: "running"}, Shadows: make([]api.Request, 1)}
	request.Skipped = []api.SkipCount{{Reason: api.SkipRemoved, Count: 1}}
	request.Shadows[0].Skipped = []api.SkipCount{{Reason: api.SkipMoved, Count: 2}, {Reason: api.SkipAlreadySent, Count: 4}}
	c := startConsole(t)
	c.member.set("GET /v1/requests/8", request)

	if _, text := c.get(c.base + "/requests/8"); !strings.Contains(text, "<dt>skipped</dt><dd>3</dd>") {
		t.Errorf("the page does not show 3 skipped:\n%s", text)
	}
}
