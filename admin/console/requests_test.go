package console

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestRequestPageCountsDeliveriesSkippedByShadowRequests(t *testing.T) {
	request := api.OneRequest{Request: api.Request{ID: "8", State: "running"}, Shadows: make([]api.Request, 1)}
	request.LeftOut = []api.LeftOut{{Reason: api.LeftOutGone, Count: 1}}
	request.Shadows[0].LeftOut = []api.LeftOut{{Reason: api.LeftOutMoved, Count: 2}, {Reason: api.LeftOutAlready, Count: 4}}
	c := startConsole(t)
	c.member.set("GET /v1/requests/8", request)

	if _, text := c.get(c.base + "/requests/8"); !strings.Contains(text, "<dt>skipped</dt><dd>3</dd>") {
		t.Errorf("the page does not show 3 skipped:\n%s", text)
	}
}
