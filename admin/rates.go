package admin

import (
	"cmp"
	"iter"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// showRates returns how much mail the cluster has accepted, delivered, deferred
// and rejected over the requested number of minutes (60 by default). The
// console uses it for its charts.
func showRates(c *call) (api.Rates, error) {
	minutes, err := strconv.Atoi(cmp.Or(c.query.Get("minutes"), "60"))
	if err != nil || minutes < 1 || minutes > api.MaxRatesMinutes {
		return api.Rates{}, api.BadRequestf("minutes: want a number from 1 to %d", api.MaxRatesMinutes)
	}

	rates := c.Rates(minutes)
	rates.Incomplete = rates.Incomplete || hasRestarted(c.view.Members(), c.Host.Reports(c.ctx), c.now.Sub(rates.Start))
	return rates, nil
}

// hasRestarted reports whether a member has restarted recently. After a quick crash, no
// minute is missing from its counts, but part of one may be.
func hasRestarted(members iter.Seq[tables.Member], reports api.Reports, period time.Duration) bool {
	for m := range members {
		if uptime := reports.ByMember[m.ID].Uptime.Std(); m.Starts > 1 && uptime > 0 && uptime < period {
			return true
		}
	}
	return false
}
