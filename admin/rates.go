package admin

import (
	"cmp"
	"net/http"
	"strconv"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// showRates returns how much mail the boundary has accepted, delivered, deferred and rejected in the last
// minutes. The console draws its charts from these numbers.
func (s *Server) showRates(r *http.Request, _ *tables.View, _ api.AsOf) (api.Rates, error) {
	minutes, err := strconv.Atoi(cmp.Or(r.URL.Query().Get("minutes"), "60"))
	if err != nil || minutes < 1 || minutes > api.RatesMinutesMax {
		return api.Rates{}, api.BadRequestf("minutes: want a number from 1 to %d", api.RatesMinutesMax)
	}
	return s.Rates(minutes), nil
}
