package repair

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// activeScan looks for missing content in the active messages: those that are still to be
// delivered. After a start it runs before the scan of all messages, which can take long, because
// this member cannot take over or deliver a message without its content.
//
// The state lists active messages by their primary server. The scan takes several steps, and must not miss a message that moves
// in between from a server not yet checked to a server already checked. Messages move away from servers that are down, so those
// servers are checked first. If another server goes down or hands over its messages, the scan starts again.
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
	since  mail.Time // when up last changed
	handed uint64    // grows each time that the member hands over messages
}

func serverStates(v *tables.View) (all []serverState) {
	for m := range v.Members() {
		all = append(all, serverState{id: m.ID, up: m.Up, since: m.Since, handed: m.HandOverNumber})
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
			n++
			if n > scanMax || len(found) >= queuedMax {
				r.addMissing(found)
				return
			}
			a.next = nextID(m.ID)
			if lacks := r.findMissing(v, contents, m.ID, m.Placement()); lacks != nil {
				found = append(found, lacks)
			}
		}
		a.left, a.next = a.left[1:], mail.ID{}
	}

	r.addMissing(found)
	a.done = true
}
