package status

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestDelayedResubmissionIsReportedOnce(t *testing.T) {
	disk := api.Resource{Name: api.ResourceDisk, Level: api.PressureMedium}
	for _, isWitness := range []bool{false, true} {
		e := evaluator{Status: new(api.Status)}
		e.selfInfo.Witness = isWitness
		e.Member.Pressure = api.Pressure{Level: api.PressureMedium, Resources: []api.Resource{disk}}
		e.LeaderView.RequestDelayReason = "m2: disk"

		e.evaluateMemberReports()
		if len(e.problems) != 1 || !strings.Contains(e.problems[0].text, "resubmission is delayed") {
			t.Errorf("witness=%v: got %+v, want one warning about the delay", isWitness, e.problems)
		}
	}
}
