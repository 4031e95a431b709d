package admin

import (
	"slices"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestOnlyARecentRestartMakesRatesIncomplete(t *testing.T) {
	for _, c := range []struct {
		starts uint64
		uptime time.Duration
		want   bool
	}{{1, time.Minute, false}, {2, time.Minute, true}, {2, 2 * time.Hour, false}} {
		members := slices.Values([]tables.Member{{ID: 1, Starts: c.starts}})
		reports := api.Reports{ByMember: map[mail.MemberID]api.MemberReport{1: {Uptime: mail.DurationOf(c.uptime)}}}
		if got := hasRestarted(members, reports, time.Hour); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
