package admin

import (
	"iter"
	"slices"

	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/fsm/params"
)

// This file shows and sets parameters. Many are modeled on Microsoft Exchange
// Server's, and their Exchange names are accepted as aliases.

// listParameters returns the parameters named in the query, or all of them if
// it names none.
func listParameters(c *call) (iter.Seq[api.Parameter], error) {
	p, wanted := c.view.Params(), slices.Clone(c.query["name"])
	for i, name := range wanted {
		// Translate an Exchange name to ours. There's no value to convert.
		wanted[i], _ = params.FromExchange(name, "")
		if _, err := planner.LookupParameter(wanted[i]); err != nil {
			return nil, err
		}
	}

	var list []api.Parameter
	for _, d := range params.Parameters {
		if len(wanted) == 0 || slices.Contains(wanted, d.Name) {
			list = append(list, api.Parameter{
				Name:     d.Name,
				Value:    d.Text(p),
				Default:  d.Default,
				Exchange: d.Exchange,
				Doc:      d.Doc,
				Allowed:  d.Allowed(),
				Choices:  d.Choices(),
			})
		}
	}

	return slices.Values(list), nil
}

// planParameters plans setting the parameters in req.Set or, if req names a
// preset, those in the preset instead. It warns if the new values put mail at
// risk.
func planParameters(p *plan, req api.ParameterRequest) error {
	set, err := params.AllFromExchange(req.Set)
	if err != nil {
		return api.BadRequestf("%v", err)
	}
	switch req.Preset {
	case "":
	case "exchange":
		// The preset omits parameters that need a newer log format than the
		// cluster has adopted.
		set = params.ExchangePreset(p.view.Settings().Boundary.UsesFormat)
	default:
		return api.NotFoundf("unknown preset %q; the only preset is exchange", req.Preset)
	}
	if len(set) == 0 {
		return api.BadRequestf("no parameter given; want NAME=VALUE")
	}

	opts := planner.Options{Confirm: p.confirmation(req.Confirm), Reason: req.Reason}
	p.Plan, err = planner.PlanParameters(p.plannerInput(p.ctx, p.view), set, opts)
	return err
}
