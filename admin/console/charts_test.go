package console

import (
	"slices"
	"testing"

	"mailraft/admin/api"
)

func TestChartShowsTheHoursTotal(t *testing.T) {
	for want, accepted := range map[string][]float64{
		"5 in this hour":   {api.RatesUnknown, 2.0 / 60, 3.0 / 60, 0},
		"150 in this hour": {api.RatesUnknown, 0, 2.5},
	} {
		c := drawCharts(snapshot{clock: newClock(now)}, api.Rates{Step: 60_000, Accepted: accepted}, nil)[0]
		if got := c.Now + " " + c.Unit; got != want {
			t.Errorf("%v: %q, want %q", accepted, got, want)
		}
	}
}

func TestBusiestPanelSurvivesTies(t *testing.T) {
	panels := make([]safetyNetPanel, maxPanels+2)
	panels[len(panels)-1].Deliveries = 5

	var got []int
	for _, p := range busiestPanels(panels) {
		got = append(got, p.Deliveries)
	}
	if want := append(make([]int, maxPanels-1), 5); !slices.Equal(got, want) {
		t.Errorf("got panels with %v deliveries, want %v", got, want)
	}
}
