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
