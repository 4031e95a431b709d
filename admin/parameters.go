package admin

import (
	"cmp"
	"context"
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

// Parameters are the settings that apply to all members, such as timeouts, and so are part of the replicated
// state. Many are modeled on Microsoft Exchange Server, whose names for them are accepted too.

// listParameters returns all parameters, or those that the query names.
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
		return d, api.NotFoundf("there is no parameter %q; list all: mailraft config show", name)
	}
	return d, nil
}

// planParameters plans to set parameters, and warns if the new values put mail at risk.
func (s *Server) planParameters(r *http.Request, v *tables.View, order api.ParameterOrder) (p plan, err error) {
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
	values, err := s.planValues(r.Context(), v, order, set)
	return values.plan, err
}

// parameterPlan is a plan that changes parameters.
type parameterPlan struct {
	plan
	shortensHoldTime bool
}

// planValues plans to give parameters the values in set, where an empty value is the default.
func (s *Server) planValues(
	ctx context.Context, v *tables.View, order api.ParameterOrder, set map[string]string,
) (p parameterPlan, err error) {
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
	losses, err := s.checkLosses(ctx, v, next, order)
	if err != nil {
		return p, err
	}
	p.warnings = append(losses, p.warnings...)
	p.needsConsent = len(losses) > 0
	p.shortensHoldTime = next.SafetyNetHoldTime < old.SafetyNetHoldTime
	p.addStep(command.KindConfigure, command.Configure{Set: set, Reason: order.Reason})
	return p, nil
}

// warnRefusals names the members that will accept no mail with the next parameters. Each message needs a shadow server,
// and the parameters may allow no member for that.
func warnRefusals(current *tables.Settings, next params.Params) (warnings []string) {
	needsShadow := next.ShadowRedundancyEnabled && next.RejectMessageOnShadowFailure
	if !needsShadow || next.ShadowMessagePreference == params.PreferRemote { // this preference allows every member
		return nil
	}
	s := tables.Settings{Params: next, Boundary: current.Boundary, Members: current.Members}
	for _, m := range s.Members {
		canShadow := func(other tables.Member) bool { return s.CanShadow(&other, m.ID) }
		canShadowInShard := func(other tables.Member) bool { return other.InShard(m.Shard) && canShadow(other) }
		switch {
		case !s.Voter(m.ID) || !m.CanDeliver(), slices.ContainsFunc(s.Members, canShadowInShard):
		case slices.ContainsFunc(s.Members, canShadow):
			warnings = append(warnings, fmt.Sprintf(
				"all mail of %s will also fill the disk of the witness or of another shard: "+
					"with shadow-message-preference=%s, no running member of its shard can be its shadow server",
				m.Name, next.ShadowMessagePreference))
		default:
			warnings = append(warnings, fmt.Sprintf(
				"%s will accept no mail: with shadow-message-preference=%s, no running member can be its shadow server",
				m.Name, next.ShadowMessagePreference))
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
		warnings = append(warnings, safetynet.HoldWarnings(p, d.Name, d.Copies...)...)
	}
	return warnings
}
