package admin

import (
	"cmp"
	"strconv"

	"mailraft/admin/api"
)

// showRates returns how much mail the cluster has accepted, delivered, deferred
// and rejected over the requested number of minutes (60 by default). The
// console uses it for its charts.
func showRates(c *call) (api.Rates, error) {
	minutes, err := strconv.Atoi(cmp.Or(c.query.Get("minutes"), "60"))
	if err != nil || minutes < 1 || minutes > api.MaxRatesMinutes {
		return api.Rates{}, api.BadRequestf("minutes: want a number from 1 to %d", api.MaxRatesMinutes)
	}
	return c.Rates(minutes), nil
}
