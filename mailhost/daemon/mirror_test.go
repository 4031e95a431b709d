package daemon

import (
	"testing"
	"testing/synctest"

	"mailraft/admin/api"
	"mailraft/mailhost/queuemirror"
)

func TestFenceWaitsForARouteWithTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := awaitRoute(t.Context(), "127.0.0.1"); err != nil {
			t.Errorf("address with a route: got %v, want no error", err)
		}
		if err := awaitRoute(t.Context(), "fe80::1"); err == nil { // link-local address without an interface
			t.Error("address without a route: got nil, want an error")
		}
	})
}

func TestSuspectedCloneReplacesTheStrandedFinding(t *testing.T) {
	for suspectsClone, want := range map[bool]api.FindingKind{false: api.FindingSpoolStranded, true: api.FindingSpoolCloned} {
		var r api.ServerReport
		addMirrorStatus(&r, queuemirror.Status{Stranded: 3, SuspectsClone: suspectsClone})
		if len(r.Findings) != 1 || r.Findings[0].Kind != want {
			t.Errorf("got %v, want %s", r.Findings, want)
		}
	}
}
