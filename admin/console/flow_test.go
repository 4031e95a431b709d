package console

import (
	"fmt"
	"slices"
	"testing"
)

func TestFlowKeepsTheBusiestRowsWithProblems(t *testing.T) {
	rows := []flowRow{{Name: "healthy", rate: 100}}
	for rate := 1; rate <= 8; rate++ {
		rows = append(rows, flowRow{Mark: "warn", Name: fmt.Sprint("slow", rate), rate: float64(rate)})
	}
	var names []string
	for _, r := range joinRows(rows) {
		names = append(names, r.Name)
	}
	want := []string{"slow3", "slow4", "slow5", "slow6", "slow7", "slow8", "3 others"}
	if !slices.Equal(names, want) {
		t.Errorf("the rows are %q, want %q", names, want)
	}
}
