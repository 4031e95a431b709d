package frontends

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"mailraft/cluster/pki"
	"mailraft/frontend/protocol"
)

func TestReportOfRejectedMailIsLimited(t *testing.T) {
	item := protocol.Rejection{Session: strings.Repeat("s", 1000), Reply: "550 5.1.1 no"}
	got := readRejections(protocol.Rejections{Items: slices.Repeat([]protocol.Rejection{item}, 500)})
	if len(got) != protocol.RejectionsMax {
		t.Errorf("%d items are recorded", len(got))
	}
	if n := len(got[0].Client.Session); n != 300 {
		t.Errorf("the session has %d bytes", n)
	}
}

func TestLargeRequestsAreAnsweredOneAtATime(t *testing.T) {
	var s Server
	s.decoding.Lock()
	body, _ := json.Marshal(protocol.Rejections{Items: make([]protocol.Rejection, 1000)})
	_, err := s.Handler()(t.Context(), pki.Identity{}, protocol.RejectedMethod.Kind, body)
	if err == nil || !strings.HasPrefix(err.Error(), "451 ") {
		t.Errorf("the second request has got %v", err)
	}
}
