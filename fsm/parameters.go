package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// setParameters applies Configure, with which an administrator changes the parameters of the whole
// cluster. It sets all of the parameters, or none. Package params checks each value by itself. This file
// adds the checks that need the state, so that no value makes failovers or the acceptance of mail
// impossible.
func setParameters(t *tables.Tx, c command.Configure) command.Answer {
	p := t.Params()
	b, _ := t.Boundary()

	names := slices.Sorted(maps.Keys(c.Set))
	for _, name := range names {
		param, ok := params.FindParameter(name)
		if !ok {
			return command.Refuse(501, "5.5.4", "unknown parameter %q", name)
		}
		if !b.Uses(param.SinceFormat) { // during an upgrade, older members could not apply a new parameter
			return command.Refuse(451, "4.3.0",
				"%s: parameter is not available yet; upgrade all members, then run \"mailraft boundary finish-upgrade\"", name)
		}
		if err := param.Set(&p, cmp.Or(c.Set[name], param.Default)); err != nil {
			return command.Refuse(501, "5.5.4", "%v", err)
		}
	}

	err := checkParams(t, p)
	if err == nil && slices.Contains(names, "shadow-message-preference") {
		err = checkPreference(t, p.ShadowMessagePreference)
	}
	if err != nil {
		return command.Refuse(501, "5.5.4", "%v", err)
	}

	was := t.Params()
	rememberOldParams(t, was, p)
	if was.NoticeNextHop != p.NoticeNextHop {
		t.DirectoryChanged = true // so that queued notices follow
	}
	for _, name := range names {
		if c.Set[name] == "" { // back to the default
			t.DeleteParam(name)
			continue
		}
		param, _ := params.FindParameter(name)
		t.PutParam(name, param.Text(p))
	}

	openBoundary(t) // a lower min-voters may let the cluster begin to accept mail
	return command.Answer{Count: len(names), Text: strings.Join(holdWarnings(t, was, p), "\n")}
}

// checkParams refuses a hold time that is shorter than the replay lag of a copy of a mailbox database. Such a copy is
// kept behind on purpose, and the mail that it lacks could expire before a failover to it.
func checkParams(t *tables.Tx, p params.Params) error {
	for d := range t.Databases() {
		for _, c := range d.Copies {
			if c.Lag.Std() > p.SafetyNetHoldTime {
				return fmt.Errorf("safety-net-hold-time %s is shorter than the %s replay lag of copy %s of %s",
					mail.FormatDuration(p.SafetyNetHoldTime), mail.FormatDuration(c.Lag.Std()), c.Name, d.Name)
			}
		}
	}
	return nil
}

// checkPreference refuses a shadow-message-preference with which no member could have a shadow server. A boundary with
// a single member accepts every value, because the sites of future members are not known yet.
func checkPreference(t *tables.Tx, preference string) error {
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
		return fmt.Errorf("shadow-message-preference remote-only: all %d members are at the same site", members)
	case preference == params.LocalOnly && len(sites) == members:
		return errors.New("shadow-message-preference local-only: no two members are at the same site")
	}
	return nil
}

// rememberOldParams records what still depends on the old values of two parameters:
//
//  1. shadow-resubmit-time-span is how long a member must be unreachable before others take over its mail. Its
//     permission to deliver (lease) ends within that time. Leases from before the change stay valid, so a takeover
//     must respect the old value for a while.
//  2. A longer hold time does not bring back mail that has expired under the old one. HeldFrom records how far back
//     the kept mail really reaches.
func rememberOldParams(t *tables.Tx, was, p params.Params) {
	b, _ := t.Boundary()
	if was.ShadowResubmitTimeSpan != p.ShadowResubmitTimeSpan {
		span := was.ShadowResubmitTimeSpan
		if t.Now() < b.SpanChanged.Add(tables.SpanMemory) { // it was changed before, and even older leases may be valid
			span = max(span, b.PreviousSpan.Std())
		}
		b.PreviousSpan, b.SpanChanged = mail.DurationOf(span), t.Now()
	}
	if was.SafetyNetHoldTime < p.SafetyNetHoldTime {
		b.HeldFrom = safetynet.HeldSince(t.Tables, safetynet.AllDatabases, t.Now())
		safetynet.ExtendRetention(t, p.SafetyNetHoldTime-was.SafetyNetHoldTime)
	}
	t.PutBoundary(b)
}

// holdWarnings returns warnings about databases for which the hold time may be too short for a failover. It returns
// none if neither the hold time nor one of the delays that it must cover has changed.
func holdWarnings(t *tables.Tx, was, p params.Params) (warnings []string) {
	sameHoldTime := was.SafetyNetHoldTime == p.SafetyNetHoldTime
	sameMargins := was.ReplicationSlack == p.ReplicationSlack &&
		was.FailoverAfter == p.FailoverAfter &&
		was.UnresponsivePrimaryTimeout == p.UnresponsivePrimaryTimeout
	if sameHoldTime && sameMargins {
		return nil
	}
	for d := range t.Databases() {
		warnings = append(warnings, safetynet.HoldWarnings(p, d.Name, d.Copies...)...)
	}
	return warnings
}
