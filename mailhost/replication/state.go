package replication

// This file implements the per-mailbox state machine, which is diagrammed in
// DESIGN.md. Other files may read the state, but must change it through these
// methods and save the checkpoint before acting on the change.
//
// The phase combines two facts: whether the mailbox is suspended, and whether a
// reseed is scheduled. Neither is true in replicating, and both are in
// resuming. Lifting a suspension therefore doesn't cancel a scheduled reseed,
// and archiving the passive mailbox doesn't lift a suspension. Only a
// comparison does that, in which a job checks all messages on both servers and
// finds that syncing is safe. There are two typical paths away from normal
// operation and back:
//
//   - If the passive mailbox is damaged: replicating, reseedPending, and
//     replicating again once that mailbox has been archived.
//   - If syncing could destroy mail: replicating, suspended, resuming when an
//     admin makes a decision, suspended once the passive mailbox has been
//     archived, and replicating after the next comparison.

// phase is a state in a mailbox's replication state machine.
type phase string

const (
	replicating phase = "" // normal operation, and the initial phase
	// In reseedPending, the passive mailbox is damaged. We don't archive it
	// until the scheduler has reported that to the cluster, because a failover
	// may still rely on it.
	reseedPending phase = "reseed-pending"
	suspended     phase = "suspended" // waiting for an admin, because syncing could destroy mail
	resuming      phase = "resuming"  // still suspended, but the reseed that should lift the suspension is scheduled
)

// mailboxState holds a mailbox's phase, along with facts that persist across
// transitions. For example, a merge is still due after a suspension clears on
// its own, and Damage stays set after a reseed until a push has been verified.
type mailboxState struct {
	Phase      phase `json:"Phase"`
	NeedsMerge bool  `json:"NeedsMerge"` // the passive mailbox was used, and its changes haven't been merged yet

	Passive Side   `json:"Passive"` // the server that Damage and any scheduled reseed apply to
	Damage  Damage `json:"Damage"`
	// IsOverReseedLimit is set if the mailbox was suspended after maxReseeds
	// reseeds. Jobs then stop early, so that they don't use more disk space.
	IsOverReseedLimit bool `json:"IsOverLimit"`
	// Conflict is the GUID of a message whose intact passive copy a reseed would
	// have replaced with a different one (see conflict.go), or "". The mailbox
	// is then suspended, and jobs stop early.
	Conflict string `json:"Conflict"`
	// LastConflict is like Conflict, but survives a role change. One server has a
	// corrupt copy of that message until the next archive, and no rule would see
	// that, so whichever mailbox is passive counts as damaged.
	LastConflict string `json:"LastConflict"`

	// IsEmptied is Damage's counterpart for the active server. It records, by
	// Side, that the server was active in the last comparison and had lost all
	// mail.
	IsEmptied [2]bool `json:"IsEmptied"`
	// IsOnlyOn records, by Side, that only that server has the mail, because
	// the other never received it or lost it all. Unlike IsEmptied, it stays
	// set until a push has been verified, even after a failover.
	IsOnlyOn [2]bool `json:"IsOnlyOn"`
}

// Damage describes how much previously stored mail a mailbox or server is
// missing. In a mailboxState, it always refers to the passive mailbox.
type Damage int

// Damage levels, in increasing order of severity.
const (
	Undamaged  Damage = iota
	RolledBack        // some mail is missing
	Emptied           // all mail is missing, or the mailbox or server is new
)

func (s *mailboxState) isSuspended() bool { return s.Phase == suspended || s.Phase == resuming }
func (s *mailboxState) isReseedScheduled() bool {
	return s.Phase == reseedPending || s.Phase == resuming
}

// needsRepair reports whether an earlier job found a problem that a plain push
// can't fix.
func (s *mailboxState) needsRepair() bool {
	return s.Phase != replicating || s.Damage != Undamaged || s.NeedsMerge
}

// event triggers a transition between phases.
type event int

const (
	syncUnsafe      event = iota // a sync or reseed would destroy mail
	syncSafe                     // a comparison of all messages found no such risk
	reseedScheduled              // the passive mailbox is damaged, or an admin has made a decision
	passiveReplaced              // the passive mailbox was archived, or the servers swapped roles
)

// transitions maps an event and the current phase to the next phase. Unlisted
// combinations leave the phase unchanged.
var transitions = map[event]map[phase]phase{
	syncUnsafe:      {replicating: suspended, reseedPending: suspended, resuming: suspended},
	syncSafe:        {suspended: replicating, resuming: reseedPending},
	reseedScheduled: {replicating: reseedPending, suspended: resuming},
	passiveReplaced: {reseedPending: replicating, resuming: suspended},
}

// applyEvent applies e. All phase changes must go through it. A scheduled
// reseed, IsOverReseedLimit and Conflict concern one particular passive mailbox,
// so passiveReplaced clears them.
func (s *mailboxState) applyEvent(e event) {
	if next, exists := transitions[e][s.Phase]; exists {
		s.Phase = next
	}
	if e == passiveReplaced {
		s.IsOverReseedLimit, s.Conflict = false, ""
	}
}

// updateRoles records which server is passive. If the roles have swapped, it
// clears the damage recorded for the server that's now active, because the next
// comparison evaluates that server by different rules.
func (s *mailboxState) updateRoles(passive Side) {
	if s.Passive == passive {
		return
	}

	s.Passive, s.Damage = passive, Undamaged
	s.applyEvent(passiveReplaced)

	// The corrupt mail may now be on the passive server. If it isn't, the reseed
	// will find the conflict again.
	if s.LastConflict != "" {
		s.Damage = RolledBack
		s.applyEvent(reseedScheduled)
	}
}

// raiseDamageLevel records which server is passive, and raises its damage level
// to at least d. If the roles have swapped, the new passive server doesn't
// inherit the old one's damage level, scheduled reseed or IsOverReseedLimit.
func (s *mailboxState) raiseDamageLevel(passive Side, d Damage) {
	s.updateRoles(passive)
	s.Damage = max(s.Damage, d)
}

// recordActiveEmptied records whether the latest comparison found that the active
// server has lost all its mail. This replaces any earlier finding about either
// server.
func (s *mailboxState) recordActiveEmptied(active Side, isEmptied bool) {
	s.IsEmptied[active], s.IsEmptied[active.Other()] = isEmptied, false
}

func (s *mailboxState) markOnlyOn(server Side)   { s.IsOnlyOn[server] = true }
func (s *mailboxState) markOverReseedLimit()     { s.IsOverReseedLimit = true }
func (s *mailboxState) markConflict(guid string) { s.Conflict, s.LastConflict = guid, guid }
func (s *mailboxState) setNeedsMerge(isDue bool) { s.NeedsMerge = isDue }

// clearDamageAndMerge clears the damage and any pending merge, once a push has made
// the mailboxes identical.
func (s *mailboxState) clearDamageAndMerge() {
	s.Damage, s.NeedsMerge, s.IsOnlyOn = Undamaged, false, [2]bool{}
}
