package scheduler

import "testing"

func TestStaleSubscriptionsAreReportedWithoutFailingTheMailbox(t *testing.T) {
	testSeededPair(t, 1, func(p seededPair) {
		replicateChange := func() Result {
			p.servers[local].act(action{kind: writes, target: "Work", letter: p.addLetter()})
			return p.runRounds()
		}

		p.servers[local].(*modelServer).subscriptions = "Work\nDeleted\n"
		if r := replicateChange(); r.StaleSubscriptions != 1 || len(r.Failed) > 0 || len(r.Exceptions) > 0 {
			p.t.Errorf("want only a warning about subscriptions, got %+v", r)
		}
		p.expect(peer, "Work", 2)

		p.servers[peer].(*modelServer).subscriptions = "Work\n"
		if r := replicateChange(); r.StaleSubscriptions != 0 {
			p.t.Error("the warning remains although only a deleted folder differs")
		}
	})
}
