package fsm

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// setParameters applies Configure. It sets all of the parameters, or none.
func setParameters(t *tables.Tx, c command.Configure) command.Answer {
	p := t.Params()
	b, _ := t.Boundary()
	names := slices.Sorted(maps.Keys(c.Set))
	for _, name := range names {
		d, ok := params.FindParameter(name)
		if !ok {
			return command.Refuse(501, "5.5.4", "there is no parameter %q", name)
		}
		if !b.Uses(d.SinceFormat) {
			return command.Refuse(451, "4.3.0",
				"%s: some members run an older version that does not know this parameter; see \"mailraft boundary members\"", name)
		}
		if err := d.Set(&p, cmp.Or(c.Set[name], d.Default)); err != nil {
			return command.Refuse(501, "5.5.4", "%v", err)
		}
	}
	r := checkParams(t, p)
	if r == nil && slices.Contains(names, "shadow-message-preference") {
		r = checkPreference(t, p.ShadowMessagePreference)
	}
	if r != nil {
		return command.Answer{Refused: r}
	}
	was := t.Params()
	rememberOldParams(t, was, p)
	for _, name := range names {
		if c.Set[name] == "" {
			t.DeleteParam(name)
			continue
		}
		d, _ := params.FindParameter(name)
		t.PutParam(name, d.Text(p))
	}
	openBoundary(t)
	return command.Answer{Count: len(names), Text: strings.Join(holdWarnings(t, was, p), "\n")}
}

// checkParams refuses parameters that contradict the settings of databases.
func checkParams(t *tables.Tx, p params.Params) *mail.Reply {
	for d := range t.Databases() {
		for _, c := range d.Copies {
			if c.Lag.Std() > p.SafetyNetHoldTime {
				return mail.Replyf(501, "5.5.4", "safety-net-hold-time %s is below the replay lag %s of copy %s of %s",
					mail.FormatDuration(p.SafetyNetHoldTime), mail.FormatDuration(c.Lag.Std()), c.Name, d.Name)
			}
		}
	}
	return nil
}

// checkPreference refuses a shadow-message-preference with which no member could
// have a shadow server. A boundary with a single member accepts all, because the
// sites of the others are not known yet.
func checkPreference(t *tables.Tx, preference string) *mail.Reply {
	sites := map[string]int{}
	members := 0
	for m := range t.Members() {
		if m.Retired == 0 {
			sites[m.Site]++
			members++
		}
	}
	switch {
	case members < 2:
	case preference == params.RemoteOnly && len(sites) == 1:
		return mail.Replyf(501, "5.5.4", "shadow-message-preference remote-only: all %d members are at one site", members)
	case preference == params.LocalOnly && len(sites) == members:
		return mail.Replyf(501, "5.5.4", "shadow-message-preference local-only: no two members are at one site")
	}
	return nil
}

// rememberOldParams records what still depends on the old parameters: how long
// existing leases are valid, and which mail may have expired already.
func rememberOldParams(t *tables.Tx, was, p params.Params) {
	b, _ := t.Boundary()
	if was.ShadowResubmitTimeSpan != p.ShadowResubmitTimeSpan {
		span := was.ShadowResubmitTimeSpan
		if t.Now() < b.SpanChanged.Add(tables.SpanMemory) { // it was changed before, and even older leases may be valid
			span = max(span, b.PreviousSpan.Std())
		}
		b.PreviousSpan, b.SpanChanged = mail.Duration(span.Milliseconds()), t.Now()
	}
	if was.SafetyNetHoldTime < p.SafetyNetHoldTime {
		b.HeldFrom = safetynet.HeldSince(t.Tables, t.Now())
	}
	t.PutBoundary(b)
}

// holdWarnings returns warnings about databases for which the new hold time may be
// too short. It returns none if nothing relevant was changed.
func holdWarnings(t *tables.Tx, was, p params.Params) (w []string) {
	if was.SafetyNetHoldTime == p.SafetyNetHoldTime && was.ReplicationSlack == p.ReplicationSlack &&
		was.FailoverAfter == p.FailoverAfter && was.UnresponsivePrimaryTimeout == p.UnresponsivePrimaryTimeout {
		return nil
	}
	for d := range t.Databases() {
		w = append(w, safetynet.HoldWarnings(p, d)...)
	}
	return w
}
