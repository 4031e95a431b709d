package admin

import (
	"cmp"
	"iter"
	"maps"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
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
		if _, err := lookupParameter(wanted[i]); err != nil {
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

func lookupParameter(name string) (params.Parameter, error) {
	d, ok := params.Lookup(name)
	if !ok {
		return d, api.NotFoundf("unknown parameter %q; see: mailraft config show", name)
	}
	return d, nil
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

	d := &directoryPlan{plan: p, verifyCheck: newVerifyCheck(p.call)}
	if err := d.checkRoutes(api.Document{Parameters: set}); err != nil {
		return err
	}

	_, err = planValues(p, set, req.Confirm)
	return err
}

// planValues plans setting each parameter in set, where an empty value restores
// the default. confirm is the value of --confirm, which is required if the
// change would destroy mail. The result reports whether the change shortens the
// hold time.
func planValues(p *plan, set map[string]string, confirm string) (shortensHoldTime bool, err error) {
	old := p.view.Params()
	next := old
	for _, name := range slices.Sorted(maps.Keys(set)) {
		d, err := lookupParameter(name)
		if err != nil {
			return false, err
		}
		if err := d.Set(&next, cmp.Or(set[name], d.Default)); err != nil {
			return false, api.Problemf(http.StatusUnprocessableEntity, "%v", err)
		}
		p.addItems(setItem(api.ChangeItem{Kind: ops.Parameter, Name: name, From: d.Text(old), To: d.Text(next)}))
	}

	if err := p.checkLosses(next, confirm); err != nil {
		return false, err
	}

	p.warnRisks(next)
	p.warnNoShadow(p.view.Settings(), next)
	p.addStep(command.KindConfigure, command.Configure{Set: set, Reason: p.req.Reason})
	return next.SafetyNetHoldTime < old.SafetyNetHoldTime, nil
}

// warnNoShadow warns about members that would have no shadow server in their
// own shard under the parameters in next. shadow-message-preference can rule
// out a candidate because of its site.
//
// An affected member has to use a shadow server outside its shard or, failing
// that, stop accepting mail. We only warn if shadowing is mandatory.
func (p *plan) warnNoShadow(current *tables.Settings, next params.Params) {
	needsShadow := next.ShadowRedundancyEnabled && next.RejectMessageOnShadowFailure
	if !needsShadow || next.ShadowMessagePreference == params.PreferRemote { // any member is eligible under this preference
		return
	}

	s := tables.Settings{Params: next, Boundary: current.Boundary, Members: current.Members}
	for _, m := range s.Members {
		canShadow := func(other tables.Member) bool { return s.CanShadow(&other, m.ID) }
		canShadowInShard := func(other tables.Member) bool { return other.InShard(m.Shard) && canShadow(other) }
		switch {
		// No warning is needed unless m is a voter that delivers mail and has
		// no candidate in its shard.
		case !s.IsVoter(m.ID) || !m.CanDeliver(), slices.ContainsFunc(s.Members, canShadowInShard):
		case slices.ContainsFunc(s.Members, canShadow):
			p.warnf(
				"all mail accepted by %s will also use disk space on the witness or another shard: with shadow-message-preference=%s, "+
					"no running member of its shard can be its shadow server",
				m.Name, next.ShadowMessagePreference)
		default:
			p.warnf(
				"%s will stop accepting mail: with shadow-message-preference=%s, no running member can be its shadow server",
				m.Name, next.ShadowMessagePreference)
		}
	}
}

// warnRisks warns if next weakens mail protection. That's the case if it
// disables shadow redundancy, or if the hold time is too short for one of a
// database's copies, so that a failover could need mail that the Safety Net has
// already deleted.
func (p *plan) warnRisks(next params.Params) {
	if !next.ShadowRedundancyEnabled {
		p.warn("UNPROTECTED: shadow-redundancy-enabled is false; mail is accepted once a single member has stored it")
	}
	for d := range p.view.Databases() {
		p.warn(safetynet.HoldWarnings(next, d.Name, d.Copies...)...)
	}
}
