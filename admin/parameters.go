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

// Parameters are the settings that apply to all members, such as timeouts, and so are part of the replicated
// state. Many are modeled on Microsoft Exchange Server, whose names for them are accepted too.

// listParameters returns all parameters, or those that the query names.
func listParameters(c *call) (iter.Seq[api.Parameter], error) {
	p, wanted := c.v.Params(), slices.Clone(c.query["name"])
	for i, name := range wanted {
		wanted[i], _ = params.FromExchange(name, "")
		if _, err := findParameter(wanted[i]); err != nil {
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

func findParameter(name string) (params.Parameter, error) {
	d, ok := params.FindParameter(name)
	if !ok {
		return d, api.NotFoundf("unknown parameter %q; see: mailraft config show", name)
	}
	return d, nil
}

// planParameters plans to set parameters, and warns if the new values put mail at risk.
func planParameters(p *plan, order api.ParameterOrder) error {
	set, err := params.AllFromExchange(order.Set)
	if err != nil {
		return api.BadRequestf("%v", err)
	}
	switch order.Preset {
	case "":
	case "exchange":
		set = params.ExchangePreset(p.v.Settings().Boundary.Uses)
	default:
		return api.NotFoundf("unknown preset %q; the only preset is exchange", order.Preset)
	}
	if len(set) == 0 {
		return api.BadRequestf("no parameter given; want NAME=VALUE")
	}
	_, err = planValues(p, set, order.Consent)
	return err
}

// planValues plans to give parameters the values in set, where an empty value is the default.
func planValues(p *plan, set map[string]string, consent string) (shortensHoldTime bool, err error) {
	old := p.v.Params()
	next := old
	for _, name := range slices.Sorted(maps.Keys(set)) {
		d, err := findParameter(name)
		if err != nil {
			return false, err
		}
		if err := d.Set(&next, cmp.Or(set[name], d.Default)); err != nil {
			return false, api.Problemf(http.StatusUnprocessableEntity, "%v", err)
		}
		p.add(setItem(api.ChangeItem{Kind: ops.Parameter, Name: name, From: d.Text(old), To: d.Text(next)}))
	}

	if err := p.checkLosses(next, consent); err != nil {
		return false, err
	}

	p.warnRisks(next)
	p.warnRefusals(p.v.Settings(), next)
	p.addStep(command.KindConfigure, command.Configure{Set: set, Reason: p.order.Reason})
	return next.SafetyNetHoldTime < old.SafetyNetHoldTime, nil
}

// warnRefusals names the members that will accept no mail with the next parameters. Each message needs a shadow server,
// and the parameters may allow no member for that.
func (p *plan) warnRefusals(current *tables.Settings, next params.Params) {
	needsShadow := next.ShadowRedundancyEnabled && next.RejectMessageOnShadowFailure
	if !needsShadow || next.ShadowMessagePreference == params.PreferRemote { // this preference allows every member
		return
	}

	s := tables.Settings{Params: next, Boundary: current.Boundary, Members: current.Members}
	for _, m := range s.Members {
		canShadow := func(other tables.Member) bool { return s.CanShadow(&other, m.ID) }
		canShadowInShard := func(other tables.Member) bool { return other.InShard(m.Shard) && canShadow(other) }
		switch {
		case !s.Voter(m.ID) || !m.CanDeliver(), slices.ContainsFunc(s.Members, canShadowInShard):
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

// warnRisks warns if the parameters weaken the protection of mail, for example if a failover of a
// database may need older mail than the Safety Net keeps.
func (p *plan) warnRisks(next params.Params) {
	if !next.ShadowRedundancyEnabled {
		p.warn("UNPROTECTED: shadow-redundancy-enabled is false; mail is accepted once a single member has stored it")
	}
	for d := range p.v.Databases() {
		p.warn(safetynet.HoldWarnings(next, d.Name, d.Copies...)...)
	}
}
