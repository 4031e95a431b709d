package fsm

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// recordEvents adds the present entry to the audit trail of the boundary, in which operators see what
// happened, who did it, and why. It writes all events of the entry into one row.
//
// Most events are found by comparing the settings before and after the entry, so no handler of a command
// can forget to report them. record has the name, the reason and the changes of an administrator, and is
// nil if no administrator has ordered the entry.
func recordEvents(t *tables.Tx, before *tables.Settings, record *command.Record) {
	events := t.Events // those that the handler has added itself
	t.Events = nil
	if t.CachedSettings == nil { // each change of a setting, such as a member's row, drops this cache
		t.CachedSettings = t.Settings()
		events = append(events, compareBoundaries(before, t.CachedSettings)...)
		events = append(events, compareMembers(t, before, t.CachedSettings)...)
	}
	row := tables.BoundaryEvents{Index: t.At.Index, At: t.Now(), Events: events}
	if record != nil && record.Nonce != 0 && !isRecorded(t, record.Nonce) {
		row.Nonce = record.Nonce
		row.By, row.Reason = tables.Short(record.By), tables.Short(record.Reason)
		row.Omitted = record.Omitted
		for _, c := range record.Changes {
			// If the change has caused an event about the same object, that event is more specific.
			sameObject := func(e tables.BoundaryEvent) bool { return e.Object == c.Object && e.Name == c.Name }
			if !slices.ContainsFunc(events, sameObject) {
				row.Events = append(row.Events, c)
			}
		}
	}
	if len(row.Events) > 0 {
		t.PutBoundaryEvents(row)
	}
}

// isRecorded reports whether an earlier entry had the same nonce, the random number of an administrator's command.
// The proposer repeats an entry if it does not learn the result, for example because the leader has changed.
func isRecorded(t *tables.Tx, nonce uint64) bool {
	const latest = 20 // rows; a repeated entry follows at once
	rows := 0
	for e := range t.BoundaryEvents(0) {
		if e.Nonce == nonce {
			return true
		}
		if rows++; rows == latest {
			break
		}
	}
	return false
}

// compareBoundaries returns the events that explain the differences between two states of the boundary.
func compareBoundaries(before, after *tables.Settings) (events []tables.BoundaryEvent) {
	was, b := &before.Boundary, &after.Boundary
	add := func(changed bool, e tables.BoundaryEvent) {
		if changed {
			events = append(events, e)
		}
	}

	isFounded := b.Boundary != "" // the first leader is elected earlier, when it has no name yet
	add(isFounded && b.Leader != was.Leader, tables.BoundaryEvent{
		Kind:   tables.BoundaryLeader,
		Object: ops.Member,
		Name:   nameMembers(after, b.Leader),
		From:   nameMembers(before, was.Leader),
	})
	add(!slices.Equal(b.Voters, was.Voters), tables.BoundaryEvent{
		Kind: tables.BoundaryVoters,
		From: nameMembers(before, was.Voters...),
		To:   nameMembers(after, b.Voters...),
	})

	if r := b.Recovery; r != nil && b.Generation != was.Generation {
		add(true, tables.BoundaryEvent{
			Kind:   tables.BoundaryRecovered,
			Object: ops.Member,
			Name:   nameMembers(after, r.Survivor),
			By:     r.By,
			Reason: r.Reason,
		})
	}
	if r := b.Restored; r != nil && b.Boundary != was.Boundary {
		add(true, tables.BoundaryEvent{
			Kind:   tables.BoundaryRestored,
			From:   r.BackupTime.String(),
			By:     r.By,
			Reason: r.Reason,
		})
	}
	if r := b.Rollback; r != nil && r.Confirmed == 0 && (was.Rollback == nil || r.From != was.Rollback.From) {
		add(true, tables.BoundaryEvent{Kind: tables.BoundaryRollback, From: r.From.String(), To: r.Until.String()})
	}

	step := tables.BoundaryEvent{Kind: tables.BoundaryCA, Object: ops.CA}
	switch r, old := b.Rotation, was.Rotation; {
	case b.Boundary != was.Boundary: // a restored boundary has another CA
	case r != nil && old == nil:
		step.Name, step.Action = r.Pin, ops.Rotate
		step.By, step.Reason = r.By, r.Reason
	case r != nil && r.NewCASigns != old.NewCASigns:
		step.Name, step.Action = r.Pin, ops.Use
	case r == nil && old != nil:
		step.Name, step.Action = old.Pin, ops.Finish
	}
	add(step.Action != "", step)
	return events
}

// compareMembers returns the events that explain the differences between the members of two states.
func compareMembers(t *tables.Tx, before, after *tables.Settings) (events []tables.BoundaryEvent) {
	for i := range after.Members {
		m, was := &after.Members[i], before.Member(after.Members[i].ID)
		add := func(happened bool, e tables.BoundaryEvent) {
			if happened {
				e.Object, e.Name = ops.Member, m.Name
				events = append(events, e)
			}
		}

		if was == nil {
			add(true, tables.BoundaryEvent{Kind: tables.BoundaryMemberJoined, To: m.JoinedFrom, By: m.InvitedBy})
			continue
		}

		add(was.Up && !m.Up && m.Retired == 0, tables.BoundaryEvent{Kind: tables.BoundaryMemberDown})
		add(!was.Up && m.Up, tables.BoundaryEvent{Kind: tables.BoundaryMemberUp})
		add(was.Addr != "" && was.Addr != m.Addr, tables.BoundaryEvent{
			Kind: tables.BoundaryMemberAddress,
			From: was.Addr,
			To:   m.Addr,
		})

		// In PhasePrimaries, other members take over the queued messages of a member that is down.
		tookOver := was.Phase == tables.PhasePrimaries && m.Phase != was.Phase
		add(tookOver && m.TakenOver > 0, tables.BoundaryEvent{Kind: tables.BoundaryTakeover, Count: m.TakenOver})

		add(was.Drained == 0 && m.Drained != 0, tables.BoundaryEvent{Kind: tables.BoundaryMemberDrained})
		if was.Retired == 0 && m.Retired != 0 {
			former, _ := t.Former(m.ID)
			add(true, tables.BoundaryEvent{
				Kind:   tables.BoundaryMemberLeft,
				Action: ops.Op(former.Cause),
				By:     former.By,
				Reason: former.Reason,
			})
		}
	}

	return events
}

// nameMembers returns the sorted names of members, separated by commas.
func nameMembers(s *tables.Settings, ids ...mail.MemberID) string {
	var names []string
	for _, id := range ids {
		if m := s.Member(id); m != nil {
			names = append(names, m.Name)
		} else if id != 0 {
			names = append(names, id.String())
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
