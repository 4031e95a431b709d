package repair

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// activeScan checks all active messages after a start, in several steps. It runs
// before older messages are scanned, because active messages matter most.
//
// The messages are listed by their primary server, which can change between two
// steps. The scan must not miss a message that moves from a server not yet checked to
// one already checked. Messages move away from servers that are down, so these are
// checked first. If another server goes down or hands over its messages, the scan
// starts again.
type activeScan struct {
	done    bool
	servers []serverState   // when the scan started
	left    []mail.MemberID // primary servers still to be checked, in this order
	next    mail.ID         // where to continue with the first server in left
}

// serverState contains what changes in the state of a member before its messages can
// move to another member.
type serverState struct {
	id     mail.MemberID
	up     bool
	since  mail.Time
	handed uint64
}

func serverStates(v *tables.View) (all []serverState) {
	for m := range v.Members() {
		all = append(all, serverState{m.ID, m.Up, m.Since, m.HandOverNumber})
	}
	return all
}

// startOver begins the scan again: with servers that are down, then with this member,
// then with the others.
func (a *activeScan) startOver(servers []serverState, self mail.MemberID) {
	*a = activeScan{servers: servers}
	for _, want := range []func(serverState) bool{
		func(s serverState) bool { return !s.up },
		func(s serverState) bool { return s.up && s.id == self },
		func(s serverState) bool { return s.up && s.id != self },
	} {
		for _, s := range servers {
			if want(s) {
				a.left = append(a.left, s.id)
			}
		}
	}
}

// scanActive checks the next active messages.
func (r *Repairer) scanActive() {
	v := r.State.View()
	defer v.Close()
	a := &r.scan.active
	if now := serverStates(v); !slices.Equal(now, a.servers) {
		a.startOver(now, r.Self)
	}
	var found []*missingContent
	contents := r.Content.Lookup()
	for n := 0; len(a.left) > 0; {
		for m := range v.ActiveFrom(a.left[0], a.next) {
			if n++; n > scanMax || len(found) >= queuedMax {
				r.addMissing(found)
				return
			}
			a.next = nextID(m.ID)
			if lacks := r.findMissing(v, contents, m.ID, m.Content); lacks != nil {
				found = append(found, lacks)
			}
		}
		a.left, a.next = a.left[1:], mail.ID{}
	}
	r.addMissing(found)
	a.done = true
}
