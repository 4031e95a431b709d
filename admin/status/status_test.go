package status

import (
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
)

func TestOpenRequestKeepsExpiredDeliveries(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start + 1})
	if p := currentStatus(t, b).SafetyNet.Pins; len(p) != 0 {
		t.Errorf("at first: %+v", p)
	}
	b.Pass(54 * time.Hour)
	if p := currentStatus(t, b).SafetyNet.Pins; len(p) != 1 || p[0] != (api.RequestPin{Request: "1", From: admintest.Start + 1}) {
		t.Errorf("two days later: %+v", p)
	}
}

func TestRequestWithoutStartTimeIsReportedOnceItPinsMail(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1"})
	if p := currentStatus(t, b).SafetyNet.Pins; len(p) != 0 {
		t.Errorf("at first: %+v", p)
	}

	b.Pass(54 * time.Hour)
	b.Must(command.KindExpire, command.Limit{Rows: 1000})
	if p := currentStatus(t, b).SafetyNet.Pins; len(p) != 1 || p[0].From < admintest.Start {
		t.Errorf("two days later: %+v", p)
	}
}

func TestUnlistedRequestsAreEvaluated(t *testing.T) {
	const open = maxRequestsShown + 1
	b := admintest.New(t)
	b.AcceptSamples()
	for range open {
		b.Must(command.KindRequestAdd, command.RequestAdd{Database: "DB1", Start: admintest.Start + 1})
	}
	b.Pass(54 * time.Hour)

	st := currentStatus(t, b)
	if len(st.SafetyNet.Pins) != open || len(st.Requests.Items) != maxRequestsShown {
		t.Errorf("got %d pins and %d listed requests, want %d and %d",
			len(st.SafetyNet.Pins), len(st.Requests.Items), open, maxRequestsShown)
	}
}
