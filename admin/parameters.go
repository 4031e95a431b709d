package admin

import (
	"cmp"
	"fmt"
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

// listParameters returns all parameters, or those that the query names. The names of Exchange Server
// are accepted too.
func listParameters(r *http.Request, v *tables.View, _ api.AsOf) (iter.Seq[api.Parameter], error) {
	p, wanted := v.Params(), r.URL.Query()["name"]
	for i, name := range wanted {
		wanted[i], _ = params.FromExchange(name, "")
		if _, err := findParameter(wanted[i]); err != nil {
			return nil, err
		}
	}
	var list []api.Parameter
	for _, d := range params.Parameters {
		if len(wanted) == 0 || slices.Contains(wanted, d.Name) {
			list = append(list, api.Parameter{Name: d.Name, Value: d.Text(p), Default: d.Default, Exchange: d.Exchange, Doc: d.Doc})
		}
	}
	return slices.Values(list), nil
}

func findParameter(name string) (params.Parameter, error) {
	d, ok := params.FindParameter(name)
	if !ok {
		return d, api.NotFoundf("there is no parameter %q; list all: mailraft config show", name)
	}
	return d, nil
}

func planParameters(_ *http.Request, v *tables.View, order api.ParameterOrder) (p plan, err error) {
	set, err := params.AllFromExchange(order.Set)
	if err != nil {
		return p, api.BadRequestf("%v", err)
	}
	switch order.Preset {
	case "":
	case "exchange":
		set = params.ExchangePreset(v.Settings().Boundary.Uses)
	default:
		return p, api.NotFoundf("there is no preset %q, only exchange", order.Preset)
	}
	if len(set) == 0 {
		return p, api.BadRequestf("no parameter given; want NAME=VALUE")
	}
	old, next := v.Params(), v.Params()
	for _, name := range slices.Sorted(maps.Keys(set)) {
		d, err := findParameter(name)
		if err != nil {
			return p, err
		}
		if err := d.Set(&next, cmp.Or(set[name], d.Default)); err != nil {
			return p, api.Problemf(http.StatusUnprocessableEntity, "%v", err)
		}
		p.add(setItem(api.ChangeItem{Kind: ops.Parameter, Name: name, From: d.Text(old), To: d.Text(next)}))
	}
	p.warnings = append(warnRisks(next, slices.Collect(v.Databases())), warnRefusals(v.Settings(), next)...)
	p.addStep(command.KindConfigure, command.Configure{Set: set, Reason: order.Reason})
	return p, nil
}

// warnRefusals names the members that will accept no mail, because the parameters allow no other member
// as the shadow server of their messages.
func warnRefusals(now *tables.Settings, next params.Params) (warnings []string) {
	if !next.ShadowRedundancyEnabled || !next.RejectMessageOnShadowFailure || next.ShadowMessagePreference == params.PreferRemote {
		return nil
	}
	s := tables.Settings{Params: next, Boundary: now.Boundary, Members: now.Members}
	for _, m := range s.Members {
		if s.Voter(m.ID) && m.InService() && !slices.ContainsFunc(s.Members, func(o tables.Member) bool { return s.CanShadow(&o, m.ID) }) {
			warnings = append(warnings, fmt.Sprintf("%s will accept no mail: with shadow-message-preference=%s, no running member can be its shadow server", m.Name, next.ShadowMessagePreference))
		}
	}
	return warnings
}

// warnRisks warns if the parameters weaken the protection of mail, for example if a failover of a
// database may need older mail than the Safety Net keeps.
func warnRisks(p params.Params, databases []tables.Database) (warnings []string) {
	if !p.ShadowRedundancyEnabled {
		warnings = append(warnings, "UNPROTECTED: shadow-redundancy-enabled is false; mail is accepted when only one member has it")
	}
	for _, d := range databases {
		warnings = append(warnings, safetynet.HoldWarnings(p, d)...)
	}
	return warnings
}
