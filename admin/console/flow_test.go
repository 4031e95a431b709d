package console

import (
	"fmt"
	"regexp"
	"slices"
	"testing"

	"mailraft/admin/api"
)

func TestFlowKeepsTheBusiestRowsWithProblems(t *testing.T) {
	rows := []flowRow{{Name: "healthy", rate: 100}}
	for rate := 1; rate <= 8; rate++ {
		rows = append(rows, flowRow{Mark: "warn", Name: fmt.Sprint("slow", rate), rate: float64(rate)})
	}
	var names []string
	for _, r := range collapseRows(rows) {
		names = append(names, r.Name)
	}
	want := []string{"slow3", "slow4", "slow5", "slow6", "slow7", "slow8", "3 others"}
	if !slices.Equal(names, want) {
		t.Errorf("got rows %q, want %q", names, want)
	}
}

func TestOverviewGroupsMembersByShard(t *testing.T) {
	st := newStatus()
	st.Members = nil
	for i, name := range []string{"a1", "a2", "b1", "b2"} {
		st.Members = append(st.Members, api.MemberInfo{Name: name, Shard: i%2 + 1, State: api.MemberUp})
	}
	st.Members[3].State = api.MemberDown
	st.Members = append(st.Members, api.MemberInfo{Name: "arbiter", Witness: true, State: api.MemberUp})
	st.Warnings = []string{"If site hall1 fails, mail stops. To prevent that, no site may have half of the members."}
	c := startConsole(t)
	c.member.set("GET /v1/status", st)
	_, page := c.get(c.base + "/")
	order := regexp.MustCompile(`(?s)>Shard 1<.*2 of 2 up.*>a1<.*>b1<.*>Shard 2<.*1 of 2 up.*>a2<.*>b2<.*>Witness<.*>arbiter<.*hall1`)
	if !order.MatchString(page) {
		t.Errorf("member table does not match %s:\n%s", order, page)
	}
}
