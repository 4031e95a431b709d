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

// setParameters applies Configure, which changes cluster-wide parameters
// atomically. Package params validates each value in isolation. The checks in
// this file depend on the state, and reject values that would prevent the
// cluster from failing over or accepting mail.
func setParameters(t *tables.Tx, c command.Configure) command.Result {
	p := t.Params()
	b, _ := t.Boundary()

	names := slices.Sorted(maps.Keys(c.Set))
	for _, name := range names {
		param, ok := params.Lookup(name)
		if !ok {
			return command.Reject(501, "5.5.4", "unknown parameter %q", name)
		}
		if !b.UsesFormat(param.SinceFormat) { // the newer log format that it needs isn't enabled until all members are upgraded
			return command.Reject(451, "4.3.0",
				"%s: parameter is not available yet; upgrade all members, then run \"mailraft boundary finish-upgrade\"", name)
		}
		if err := param.Set(&p, cmp.Or(c.Set[name], param.Default)); err != nil {
			return command.Reject(501, "5.5.4", "%v", err)
		}
	}

	err := checkHoldTime(t, p)
	if err == nil && slices.Contains(names, "shadow-message-preference") {
		err = checkShadowPreference(t, p.ShadowMessagePreference)
	}
	if err != nil {
		return command.Reject(501, "5.5.4", "%v", err)
	}

	// Only p has changed so far, so the state still has the old values.
	was := t.Params()
	recordOldParams(t, was, p)
	if was.NotificationNextHop != p.NotificationNextHop {
		t.DirectoryChanged = true // this is the route for bounces and other DSNs, so reroute any that are queued
	}
	for _, name := range names {
		if c.Set[name] == "" { // reset to the default
			t.DeleteParam(name)
			continue
		}
		param, _ := params.Lookup(name)
		t.PutParam(name, param.Text(p))
	}

	openIfEnoughVoters(t) // a new cluster may start accepting mail if min-voters was lowered
	return command.Result{Count: len(names), Text: strings.Join(holdWarnings(t, was, p), "\n")}
}

// checkHoldTime returns an error if the hold time is shorter than any database
// copy's replay lag. The mail that such a copy is missing could otherwise
// expire before a failover to it.
func checkHoldTime(t *tables.Tx, p params.Params) error {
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

// checkShadowPreference returns an error if no member could have a shadow
// server under the given shadow-message-preference. A single-member cluster
// accepts any value, because we don't know which sites future members will be
// in.
func checkShadowPreference(t *tables.Tx, preference string) error {
	sites := map[string]int{}
	members := 0
	for m := range t.Members() {
		if !m.IsRetired() {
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

// recordOldParams saves the history needed after a change to either of the
// parameters below. Call it before storing the new values, because HeldSince
// must see the old hold time.
//
//   - shadow-resubmit-time-span is how long a member must be unreachable before
//     others take over its mail. The member's lease, or permission to deliver,
//     expires within that time. Leases granted before the change remain valid,
//     so takeovers have to honor the old value (PreviousSpan) for a while.
//   - Raising safety-net-hold-time doesn't bring back mail that has already
//     expired. HeldFrom records how far back the Safety Net really goes.
func recordOldParams(t *tables.Tx, was, p params.Params) {
	b, _ := t.Boundary()
	if was.ShadowResubmitTimeSpan != p.ShadowResubmitTimeSpan {
		span := was.ShadowResubmitTimeSpan
		if t.Now() < b.SpanChanged.Add(tables.PreviousSpanTTL) { // leases from before an earlier change may still be valid
			span = max(span, b.PreviousSpan.Std())
		}
		b.PreviousSpan, b.SpanChanged = mail.DurationOf(span), t.Now()
	}
	if was.SafetyNetHoldTime < p.SafetyNetHoldTime {
		b.HeldFrom = safetynet.HeldSince(t.Tables, safetynet.AllDatabases, t.Now())
		// Databases that are retaining mail after an outage have their own
		// deadline, which must move too.
		safetynet.ExtendOutageRetention(t, p.SafetyNetHoldTime-was.SafetyNetHoldTime)
	}
	t.PutBoundary(b)
}

// holdWarnings returns warnings for databases whose hold time may be too short
// for a failover. It returns nil unless the hold time or one of the delays it
// has to cover has changed.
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
