package replication

// This file has the state machine of one mailbox. DESIGN.md begins with its diagram. Other files read the state, but change it
// only through these methods. The caller saves it before it acts on it.

// phase says what the replication of a mailbox waits for.
type phase string

const (
	replicating   phase = ""               // for nothing; a new mailbox begins here
	reseedPending phase = "reseed-pending" // for a report to the boundary, which may still rely on the damaged passive mailbox
	suspended     phase = "suspended"      // for an administrator, because a sync could destroy mail
	resuming      phase = "resuming"       // it is still suspended, but the reseed that would end this is scheduled
)

// mailboxState is the phase of a mailbox, with the facts that outlast a change of phase. For example, a merge is still due after a
// suspension that ends by itself, and the passive mailbox lacks old mail until its reseed is verified.
type mailboxState struct {
	Phase      phase `json:"Phase"`
	NeedsMerge bool  `json:"NeedsMerge"` // the passive mailbox has been used, and its marker may be gone already

	Passive     Side   `json:"Passive"` // the server that Damage and a scheduled reseed concern
	Damage      Damage `json:"Damage"`
	IsOverLimit bool   `json:"IsOverLimit"` // it is suspended because of reseedsMax

	IsEmptied [2]bool `json:"IsEmptied"` // by server: it was active, and had lost all mail, at the last comparison
	IsOnlyOn  [2]bool `json:"IsOnlyOn"`  // by server: the other one has never got the mail, or has lost it all
}

// Damage says how much of its old mail a mailbox or a server lacks.
type Damage int

// The degrees of damage.
const (
	Undamaged  Damage = iota
	RolledBack        // it lacks some
	Emptied           // it lacks all, or it is new
)

func (s *mailboxState) isSuspended() bool { return s.Phase == suspended || s.Phase == resuming }
func (s *mailboxState) needsReseed() bool { return s.Phase == reseedPending || s.Phase == resuming }

// needsRepair reports whether an earlier job has found something that a plain push cannot repair.
func (s *mailboxState) needsRepair() bool {
	return s.Phase != replicating || s.Damage != Undamaged || s.NeedsMerge
}

// event is a cause for a change of phase.
type event int

const (
	syncUnsafe      event = iota // a sync or a reseed would destroy mail
	syncSafe                     // a comparison of all messages has found no such danger
	reseedScheduled              // the passive mailbox is damaged, or an administrator has decided
	passiveReplaced              // the passive mailbox was archived, or the other server has become passive
)

// transitions has the next phase for each event. A phase that is not listed stays.
var transitions = map[event]map[phase]phase{
	syncUnsafe:      {replicating: suspended, reseedPending: suspended, resuming: suspended},
	syncSafe:        {suspended: replicating, resuming: reseedPending},
	reseedScheduled: {replicating: reseedPending, suspended: resuming},
	passiveReplaced: {reseedPending: replicating, resuming: suspended},
}

// advance is the only function that changes the phase.
func (s *mailboxState) advance(e event) {
	if next, exists := transitions[e][s.Phase]; exists {
		s.Phase = next
	}
	if e == passiveReplaced {
		s.IsOverLimit = false
	}
}

// followRoles forgets the damage of a server that has become active. The next comparison judges that server by other rules.
func (s *mailboxState) followRoles(passive Side) {
	if s.Passive != passive {
		s.Passive, s.Damage = passive, Undamaged
		s.advance(passiveReplaced)
	}
}

// noteDamage raises the known damage of a passive server.
func (s *mailboxState) noteDamage(passive Side, d Damage) {
	s.Passive, s.Damage = passive, max(s.Damage, d)
}

// noteCompared remembers whether a comparison has found that the active server has lost all mail.
func (s *mailboxState) noteCompared(active Side, isEmptied bool) {
	s.IsEmptied[active], s.IsEmptied[active.Other()] = isEmptied, false
}

func (s *mailboxState) noteOnlyOn(server Side)  { s.IsOnlyOn[server] = true }
func (s *mailboxState) noteOverLimit()          { s.IsOverLimit = true }
func (s *mailboxState) noteMergeDue(isDue bool) { s.NeedsMerge = isDue }

// noteVerified ends all repairs, because a push has made the mailboxes equal.
func (s *mailboxState) noteVerified() {
	s.Damage, s.NeedsMerge, s.IsOnlyOn = Undamaged, false, [2]bool{}
}
