package admin

import (
	"net/http"
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
)

func TestRelayedRequestNeedsFormat2(t *testing.T) {
	c := newClient(t, admintest.NewInFormat(t, 1))
	for _, filter := range []api.RelayFilter{{Relayed: true}, {Application: "shop"}, {NextHop: "mx:"}} {
		// The state machine would ignore the filter and resubmit the sender's mail to mailboxes.
		req := api.CreateResubmitRequest{RelayFilter: filter, Sender: "shop@app.test", Start: at(admintest.Start), Confirm: "test"}
		err := c.Post(t.Context(), "/v1/requests", nil, req, new(api.AddedRequest))
		if err == nil || !strings.Contains(err.Error(), "finish-upgrade") {
			t.Errorf("%+v: got %v, want advice to finish the upgrade", filter, err)
		}
	}
}

func TestHelpdeskCannotResubmitRelayedMail(t *testing.T) {
	const body = `{"recipients":["bob@example.test"],"message_id":"1@client.test","relayed":true,"confirm":"test"}`
	if w := sendAsHelpdesk(admintest.New(t), "POST /v1/requests", body); w.Code != http.StatusForbidden {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}
