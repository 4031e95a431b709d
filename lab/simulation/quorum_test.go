package simulation

import (
	"errors"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/lab/internal/shape"
)

// quorumChanges are membership changes that concern the running member m. Each
// calls fail, which kills another voter, at the worst moment. The cluster is
// free to reject or postpone the change.
var quorumChanges = map[string]func(w *world, m *machine, fail func()){
	"replacement": func(w *world, m *machine, fail func()) {
		join := w.inviteReplacement(m)
		fail()
		_ = join()
	},
	"replacement after the takeover": func(w *world, m *machine, fail func()) {
		join := w.inviteReplacement(m)
		fail()
		time.Sleep(2 * w.span)
		_ = join()
	},
	"forced removal": func(w *world, m *machine, fail func()) {
		fail()
		_, _ = w.propose(command.KindMemberRemove, command.MemberRemove{Member: m.id, SkipDrain: true})
	},
	"removal": func(w *world, m *machine, fail func()) {
		w.ops.retry("removal", w.step(command.KindMemberRemove, command.MemberRemove{Member: m.id}))
		fail()
	},
	"promotion of a partner that has just failed": func(w *world, m *machine, fail func()) {
		fail()
		spare, leader := w.spare.Swap(nil), w.choose(true).process().engine.Node()
		spare.role = m.role
		w.ops.join(spare, "")
		for end := time.Now().Add(time.Minute); leader.Heartbeats()[spare.id].CompleteActive == 0 && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		spare.kill()
	},
}

// No membership change costs a working cluster its quorum, or prevents the
// replacement of a dead member.
func TestMembershipChangesKeepQuorum(t *testing.T) {
	for name, change := range quorumChanges {
		for i, role := range []string{"leader", "follower"} {
			t.Run(name+"/"+role, func(t *testing.T) {
				runScripted(t, shape.Pair, func(w *world) error {
					m, witness := w.machines[i], w.machines[2]
					change(w, m, witness.kill)
					for end := time.Now().Add(3 * w.span); time.Now().Before(end); time.Sleep(time.Second) {
						if w.ops.isFormer(m.id) {
							return errors.New("a voter that the quorum depends on was locked out")
						}
					}
					if _, err := w.propose(command.KindTick, command.Tick{}); err != nil {
						return err
					}
					return w.inviteReplacement(witness)()
				})
			})
		}
	}
}

// The member still counts as up when its replacement joins.
func TestWipedMemberIsReplacedImmediately(t *testing.T) {
	for i := range shape.Pair.Hosts() {
		t.Run(shape.Pair.Name(i), func(t *testing.T) {
			runScripted(t, shape.Pair, func(w *world) error {
				w.machines[i].kill()
				return w.inviteReplacement(w.machines[i])()
			})
		})
	}
}

// inviteReplacement creates a token that replaces m, and returns a function
// that joins with it. The new member is never started.
func (w *world) inviteReplacement(m *machine) (join func() error) {
	token := m.newToken(m.name)
	if _, err := w.propose(command.KindToken, token); err != nil {
		w.violate("create a token to replace %s: %v", m.name, err)
	}
	row := tables.Member{ID: mail.MemberID(w.lastID.Add(1)), Name: m.name, Addr: m.name}
	return w.step(command.KindMemberAdd, command.MemberAdd{Member: row, Token: token.Hash})
}
