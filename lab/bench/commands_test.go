package bench

import (
	"errors"
	"slices"
	"testing"
	"time"
)

func TestEveryRouteHasAProbe(t *testing.T) {
	probes, err := routeProbes("../..")
	if want := (probe{text: "GET /v1/applications", budget: budgetFlat}); err != nil || !slices.Contains(probes, want) {
		t.Errorf("got %v, %v; want a list with %v", probes, err, want)
	}
}

func TestTimingsAreJudgedByTheirBudget(t *testing.T) {
	for _, c := range []struct {
		budget       budget
		small, large time.Duration // in milliseconds
		err          error
		want         string
	}{
		{budgetFlat, 2, 60, nil, ""},
		{budgetFlat, 50, 400, nil, "grows too fast"},
		{budgetQueue, 90, 900, nil, ""},
		{budgetQueue, 120, 1200, nil, "takes over a second"},
		{budgetAll, 500, 6000, nil, ""},
		{budgetAll, 100, 6000, nil, "grows too fast"},
		{budgetAll, 1, 1, errors.New("not found"), "not found"},
	} {
		small, large := timing{took: c.small * time.Millisecond}, timing{took: c.large * time.Millisecond, err: c.err}
		if got := judgeTimings(c.budget, small, large); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
