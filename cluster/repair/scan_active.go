package repair

import (
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// activeScan tracks the search for missing content among active (undelivered)
// messages. A member can't deliver or take over a message without its content,
// so this runs ahead of the full scan, which can take a long time.
//
// The state indexes active messages by primary server. We go through the
// servers one at a time, in batches. A message could be missed if, between
// batches, it moved from a server we haven't checked to one we have. Messages
// only move when their server is down or voluntarily hands them over. We
// therefore check servers that are down first, and start over if any server
// goes up or down or hands over messages.
type activeScan struct {
	done      bool
	servers   []serverState   // as of the start of the scan, to detect changes
	remaining []mail.MemberID // primary servers still to be checked, in order
	next      mail.ID         // message ID at which to resume within remaining[0]
}

// serverState is what we compare to detect that a member's messages may have
// started moving to another member. At least one of these fields changes first.
type serverState struct {
	id        mail.MemberID
	up        bool
	since     mail.Time // when up last changed
	handOvers uint64    // increases each time the member hands over messages
}

func serverStates(v *tables.View) (all []serverState) {
	for m := range v.Members() {
		all = append(all, serverState{id: m.ID, up: m.Up, since: m.Since, handOvers: m.HandOverNumber})
	}
	return all
}

// startOver resets the scan. It will check servers that are down first, then
// this member, then the rest.
func (a *activeScan) startOver(servers []serverState, self mail.MemberID) {
	*a = activeScan{servers: servers}
	for _, want := range []func(serverState) bool{
		func(s serverState) bool { return !s.up },
		func(s serverState) bool { return s.up && s.id == self },
		func(s serverState) bool { return s.up && s.id != self },
	} {
		for _, s := range servers {
			if want(s) {
				a.remaining = append(a.remaining, s.id)
			}
		}
	}
}

// scanActive checks the next batch of active messages, starting over if any
// server's state has changed. It sets r.scan.active.done after the last batch.
func (r *Repairer) scanActive() {
	v := r.State.View()
	defer v.Close()

	a := &r.scan.active
	if current := serverStates(v); !slices.Equal(current, a.servers) {
		a.startOver(current, r.Self)
	}

	var found []*missingContent
	contents := r.Content.Lookup()
	for n := 0; len(a.remaining) > 0; {
		for m := range v.ActiveFrom(a.remaining[0], a.next) {
			n++
			if n > scanBatchSize || len(found) >= maxQueued {
				r.addMissing(found)
				return
			}
			a.next = nextID(m.ID)
			if item := r.missingContentOf(v, contents, m.ID, m.Placement()); item != nil {
				found = append(found, item)
			}
		}
		a.remaining, a.next = a.remaining[1:], mail.ID{}
	}

	r.addMissing(found)
	a.done = true
}
