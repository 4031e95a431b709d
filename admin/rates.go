package admin

import (
	"cmp"
	"strconv"

	"mailraft/admin/api"
)

// showRates returns how much mail the boundary has accepted, delivered, deferred and rejected in the last
// minutes. The console draws its charts from these numbers.
func showRates(c *call) (api.Rates, error) {
	minutes, err := strconv.Atoi(cmp.Or(c.query.Get("minutes"), "60"))
	if err != nil || minutes < 1 || minutes > api.RatesMinutesMax {
		return api.Rates{}, api.BadRequestf("minutes: want a number from 1 to %d", api.RatesMinutesMax)
	}
	return c.Rates(minutes), nil
}
