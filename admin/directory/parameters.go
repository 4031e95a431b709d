package directory

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// PlanParameters plans a command that sets each parameter in set, where an empty
// value restores the default. It uses opts.Confirm and opts.Reason.
func PlanParameters(c Cluster, set map[string]string, opts Options) (planning.Plan, error) {
	if err := newDraft(c, opts).checkRoutes(api.Document{Parameters: set}); err != nil {
		return planning.Plan{}, err
	}

	var p planning.Plan
	_, err := planValues(&p, c, set, opts)
	return p, err
}

// LookupParameter returns the named parameter, or a "not found" problem.
func LookupParameter(name string) (params.Parameter, error) {
	d, ok := params.Lookup(name)
	if !ok {
		return d, api.NotFoundf("unknown parameter %q; see: mailraft config show", name)
	}
	return d, nil
}

// planValues adds the parameters in set to p. A change that would destroy mail
// requires opts.Confirm. The result reports whether it shortens the hold time.
func planValues(p *planning.Plan, c Cluster, set map[string]string, opts Options) (shortensHoldTime bool, err error) {
	old := c.View.Params()
	next, set := old, maps.Clone(set)
	for _, name := range slices.Sorted(maps.Keys(set)) {
		d, err := LookupParameter(name)
		if err != nil {
			return false, err
		}
		set[name] = d.Normalize(set[name])
		if err := d.Set(&next, cmp.Or(set[name], d.Default)); err != nil {
			return false, api.Invalidf("%v", err)
		}
		p.AddItems(planning.SetItem(api.ChangeItem{Kind: ops.Parameter, Name: name, From: d.Text(old), To: d.Text(next)}))
	}

	if err := checkLosses(p, c, next, opts.Confirm); err != nil {
		return false, err
	}

	warnRisks(p, c.View, next)
	warnNoShadow(p, c.View.Settings(), next)
	p.AddStep(command.KindConfigure, command.Configure{Set: set, Reason: opts.Reason})
	return next.SafetyNetHoldTime < old.SafetyNetHoldTime, nil
}

// warnNoShadow warns about members that would have no shadow server in their
// own shard under the parameters in next. shadow-message-preference can rule
// out a candidate because of its site.
//
// An affected member has to use a shadow server outside its shard or, failing
// that, stop accepting mail. We only warn if shadowing is mandatory.
func warnNoShadow(p *planning.Plan, current *tables.Settings, next params.Params) {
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
			p.Warnf(
				"all mail accepted by %s will also use disk space on the witness or another shard: with shadow-message-preference=%s, "+
					"no running member of its shard can be its shadow server",
				m.Name, next.ShadowMessagePreference)
		default:
			p.Warnf(
				"%s will stop accepting mail: with shadow-message-preference=%s, no running member can be its shadow server",
				m.Name, next.ShadowMessagePreference)
		}
	}
}

// Lowering a parameter below these values is probably a mistake.
const (
	shortExpiration = time.Hour
	smallMessage    = 1 << 20
)

// warnRisks warns if next weakens mail protection. That's the case if it relaxes
// shadow redundancy, bounces or rejects ordinary mail, or if the hold time is too
// short for one of a database's copies, so that a failover could need mail that the
// Safety Net has already deleted.
func warnRisks(p *planning.Plan, v *tables.View, next params.Params) {
	if !next.ShadowRedundancyEnabled {
		p.Warn("UNPROTECTED: shadow-redundancy-enabled is false; mail is accepted once a single member has stored it")
	}

	old := v.Params()
	if old.RequiresShadow() && next.ShadowRedundancyEnabled && !next.RejectMessageOnShadowFailure {
		p.Warn("if the other members can't store a message, it will be accepted on one disk, and lost if that disk fails")
	}
	if timeout := next.MessageExpirationTimeout; timeout < min(old.MessageExpirationTimeout, shortExpiration) {
		p.Warnf("mail will bounce if its destination is unavailable for %s", mail.FormatDuration(timeout))
	}
	if size := next.MessageSizeMax; size < min(old.MessageSizeMax, smallMessage) {
		p.Warnf("messages over %s will be rejected, including most that have an attachment", mail.FormatSize(size))
	}

	for d := range v.Databases() {
		p.Warn(safetynet.HoldWarnings(next, d.Name, d.Copies...)...)
	}
}
