package fsm

import (
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// recordEvents writes the current entry's events to the audit log, which tells
// administrators what happened, who did it and why. All of an entry's events
// share one row. They come from three sources:
//
//   - Events that the command's handler added to t.Events.
//   - Differences between the settings before and after the entry. Most events
//     are detected this way, so a handler can't forget to report them.
//   - record, an administrator's description of the change. It's nil if the
//     entry didn't come from an administrator.
func recordEvents(t *tables.Tx, before *tables.Settings, record *command.Record) {
	events := t.Events
	t.Events = nil
	// Writing a setting clears the cache, and t.Settings doesn't refill it. If
	// it's still set, it's the same as before and we can skip the comparison.
	if t.CachedSettings == nil {
		t.CachedSettings = t.Settings()
		events = append(events, diffBoundary(before, t.CachedSettings)...)
		events = append(events, diffMembers(t, before, t.CachedSettings)...)
	}
	row := tables.BoundaryEvents{Index: t.At.Index, At: t.Now(), Events: events}
	// A valid record always has a nonzero nonce.
	if record != nil && record.Nonce != 0 {
		row.Nonce = record.Nonce
		row.By, row.Reason = tables.Sanitize(record.By), tables.Sanitize(record.Reason)
		row.Omitted = record.Omitted
		for _, c := range record.Changes {
			// Prefer an existing event about the same object, since it's more specific.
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

// isRecorded reports whether an administrator's command with this nonce is
// already in the audit log. Duplicates occur because a proposer retries when it
// doesn't get a result, for example after a leader change.
func isRecorded(t *tables.Tx, nonce uint64) bool {
	const maxRows = 20 // rows are read newest first, and a retry follows soon after the original
	rows := 0
	for e := range t.BoundaryEvents(0 /* after */) {
		if e.Nonce == nonce && nonce != 0 {
			return true
		}
		if rows++; rows == maxRows {
			break
		}
	}
	return false
}

func diffBoundary(before, after *tables.Settings) (events []tables.BoundaryEvent) {
	was, b := &before.Boundary, &after.Boundary
	addIf := func(changed bool, e tables.BoundaryEvent) {
		if changed {
			events = append(events, e)
		}
	}

	isCreated := b.Boundary != "" // b.Boundary is the cluster's ID, which is assigned after the first election
	addIf(isCreated && b.Leader != was.Leader, tables.BoundaryEvent{
		Kind:   tables.BoundaryLeader,
		Object: ops.Member,
		Name:   memberNames(after, b.Leader),
		From:   memberNames(before, was.Leader),
	})
	addIf(!slices.Equal(b.Voters, was.Voters), tables.BoundaryEvent{
		Kind: tables.BoundaryVoters,
		From: memberNames(before, was.Voters...),
		To:   memberNames(after, b.Voters...),
	})

	// Each recovery increments Generation, and each restore from a backup
	// changes the cluster's ID.
	if r := b.Recovery; r != nil && b.Generation != was.Generation {
		addIf(true, tables.BoundaryEvent{
			Kind:   tables.BoundaryRecovered,
			Object: ops.Member,
			Name:   memberNames(after, r.Survivor),
			By:     r.By,
			Reason: r.Reason,
		})
	}
	if r := b.Restored; r != nil && b.Boundary != was.Boundary {
		addIf(true, tables.BoundaryEvent{
			Kind:   tables.BoundaryRestored,
			From:   r.BackupTime.String(),
			By:     r.By,
			Reason: r.Reason,
		})
	}
	// Each new rollback has a different From. Log it when it's reported, but
	// not again when an administrator confirms it.
	if r := b.Rollback; r != nil && r.Confirmed == 0 && (was.Rollback == nil || r.From != was.Rollback.From) {
		addIf(true, tables.BoundaryEvent{Kind: tables.BoundaryRollback, From: r.From.String(), To: r.Until.String()})
	}

	// Log the step, if any, that a CA rotation has just taken: starting
	// (Rotate), signing with the new CA (Use) or finishing.
	step := tables.BoundaryEvent{Kind: tables.BoundaryCA, Object: ops.CA}
	switch r, old := b.Rotation, was.Rotation; {
	case b.Boundary != was.Boundary: // a restore replaces the CA without a rotation
	case r != nil && old == nil:
		step.Name, step.Action = r.Pin, ops.Rotate
		step.By, step.Reason = r.By, r.Reason
	case r != nil && r.NewCASigns != old.NewCASigns:
		step.Name, step.Action = r.Pin, ops.Use
	case r == nil && old != nil:
		step.Name, step.Action = old.Pin, ops.Finish
	}
	addIf(step.Action != "", step)
	return events
}

func diffMembers(t *tables.Tx, before, after *tables.Settings) (events []tables.BoundaryEvent) {
	for i := range after.Members {
		m, was := &after.Members[i], before.Member(after.Members[i].ID)
		addIf := func(happened bool, e tables.BoundaryEvent) {
			if happened {
				e.Object, e.Name = ops.Member, m.Name
				events = append(events, e)
			}
		}

		if was == nil {
			addIf(true, tables.BoundaryEvent{Kind: tables.BoundaryMemberJoined, To: m.JoinedFrom, By: m.InvitedBy})
			continue
		}

		addIf(was.Up && !m.Up && !m.IsRetired(), tables.BoundaryEvent{Kind: tables.BoundaryMemberDown})
		addIf(!was.Up && m.Up, tables.BoundaryEvent{Kind: tables.BoundaryMemberUp})
		addIf(was.Addr != "" && was.Addr != m.Addr, tables.BoundaryEvent{
			Kind: tables.BoundaryMemberAddress,
			From: was.Addr,
			To:   m.Addr,
		})

		// Log the total number of messages reassigned once PhasePrimaries ends.
		tookOver := was.Phase == tables.PhasePrimaries && m.Phase != was.Phase
		addIf(tookOver && m.TakenOver > 0, tables.BoundaryEvent{Kind: tables.BoundaryTakeover, Count: m.TakenOver})

		addIf(was.DrainedAt == 0 && m.DrainedAt != 0, tables.BoundaryEvent{Kind: tables.BoundaryMemberDrained})
		if !was.IsRetired() && m.IsRetired() {
			// The event's action is how the member left: "removed", "replaced"
			// or "lost".
			former, _ := t.FormerMember(m.ID)
			addIf(true, tables.BoundaryEvent{
				Kind:   tables.BoundaryMemberLeft,
				Action: ops.Op(former.Cause),
				By:     former.By,
				Reason: former.Reason,
			})
		}
	}

	return events
}

// memberNames returns the members' names as a sorted, comma-separated list.
func memberNames(s *tables.Settings, ids ...mail.MemberID) string {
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
