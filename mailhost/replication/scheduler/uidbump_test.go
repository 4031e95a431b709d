package scheduler

import (
	"context"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// stubbornSite simulates a session that survives being disconnected.
type stubbornSite struct{ *history }

func (s stubbornSite) Execute(ctx context.Context, on side, c doveadm.Command) ([]byte, error) {
	if c.IsHook && c.Args[0] == "end-sessions" {
		return nil, nil
	}
	return s.history.Execute(ctx, on, c)
}

func TestOnlyACleanSwitchoverSkipsTheUIDBump(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*history) // the last round, and the activation
		isWaived      bool
	}{
		"nothing happens":         {isWaived: true},
		"it has a late change":    {before: func(h *history) { h.useMailbox() }, isWaived: true},
		"a delivery is under way": {before: func(h *history) { h.send(h.addLetter(), false) }},
		"users can share folders": {before: func(h *history) { h.service.forbidsBumpExemptions = true }},
		"a session survives":      {before: func(h *history) { h.service.servers = stubbornSite{history: h} }},
		"it is a failover":        {before: func(h *history) { h.isClosed = false }},

		"the former server gets mail":   {after: func(h *history) { h.servers[local].deliver(h.addLetter(), mail.Stamp{}) }},
		"doveadm stores mail there":     {after: func(h *history) { h.servers[local].(*modelServer).store("INBOX", modelMessage{}) }},
		"it has opened again meanwhile": {after: func(*history) { time.Sleep(maxClosedTime) }},
		"the service is restarted":      {after: (*history).restartService},
		"a second closed round is interrupted": {isWaived: true, after: func(h *history) {
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			_ = h.service.runRound(ctx, Roles{Activation: 1, FinalPhaseDeadline: 1}, 0)
		}},
		"the first round fails": {after: func(h *history) {
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			_ = h.service.runRound(ctx, Roles{Activation: h.activation, Source: peer}, 0)
		}},
	} {
		testCountingSite(t, func(s *countingSite) {
			s.isClosed = true
			if c.before != nil {
				c.before(s.history)
			}
			s.runRound()

			s.isClosed, s.active, s.activation = false, peer, 2
			if c.after != nil {
				c.after(s.history)
			}
			s.runRound()

			s.servers[peer].logIn()
			if got := s.world.skippedBumps > 0; got != c.isWaived {
				t.Errorf("%s: skipped the UID bump = %t, want the opposite", name, got)
			}
		})
	}
}

// switchCleanly switches over to the other server and runs the first round there.
func (h *history) switchCleanly() {
	h.isClosed = true
	h.runRound()
	h.isClosed, h.active, h.activation = false, h.active.Other(), h.activation+1
	h.runRound()
}

func TestFailbackAfterARebootSkipsTheUIDBump(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.switchCleanly()
		s.restartService()
		s.switchCleanly()

		if s.servers[local].logIn(); s.world.skippedBumps != 1 {
			t.Error("UID bump wasn't skipped")
		}
	})
}

// The user is idle between a failover and the switch back to a server that has
// lost its most recent UID.
func TestExemptionDoesNotCancelAFailoversUIDBump(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.servers[local].takeSnapshot()
		s.servers[local].act(action{kind: writes, target: "INBOX", letter: s.addLetter()})
		s.checkUIDs(local, s.list(local))

		s.activate()
		s.servers[local].restoreSnapshot()
		s.settle()
		s.switchCleanly()

		s.servers[local].act(action{kind: writes, target: "INBOX", letter: s.addLetter()})
		if s.checkUIDs(local, s.list(local)); s.violation != nil {
			t.Error(s.violation)
		}
	})
}

// The hook doesn't run for mail saved by doveadm, so the message gets a UID
// that the active server has assigned to a different one.
func TestSwitchoverDoesNotExposeMailSavedByDoveadmOnThePassiveServer(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.switchCleanly()

		former := s.servers[local].(*modelServer)
		former.store("INBOX", former.newMessage(s.addLetter(), mail.Stamp{}))
		s.servers[peer].act(action{kind: writes, target: "INBOX", letter: s.addLetter()})
		s.checkUIDs(peer, s.list(peer))
		if s.world.skippedBumps == 0 {
			t.Error("first switchover didn't skip the UID bump")
		}

		s.switchOver()
		s.useMailbox()
		if s.auditScenario(); s.violation != nil {
			t.Errorf("%v\n%s", s.violation, strings.Join(s.eventLog, "\n"))
		}
	})
}

func TestLogoutsDuringASwitchoverCauseNoComparison(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.switchCleanly()
		s.servers[peer].(*modelServer).logouts++
		s.switchCleanly()

		if s.servers[local].logIn(); s.runs != 0 || s.world.skippedBumps != 1 {
			t.Errorf("got %d syncs and %d skipped UID bumps, want 0 and 1", s.runs, s.world.skippedBumps)
		}
	})
}

func TestOnlyALogoutGetsTheShortJobInASwitchover(t *testing.T) {
	for name, change := range map[string]func(*countingSite, *modelServer){
		"nothing else": nil,
		"a saved draft": func(s *countingSite, m *modelServer) {
			m.act(action{kind: writes, target: "INBOX", letter: s.addLetter()})
		},
		"a subscription": func(_ *countingSite, m *modelServer) { m.subscriptions = "INBOX\n" },
		"a delivery to a locked folder": func(_ *countingSite, m *modelServer) {
			m.home.deliveredAt = time.Now().Add(-time.Minute)
		},
		"a change on the passive server": func(s *countingSite, _ *modelServer) { s.servers[peer].(*modelServer).logouts++ },
	} {
		testCountingSite(t, func(s *countingSite) {
			active := s.servers[local].(*modelServer)
			active.logouts++
			if change != nil {
				change(s, active)
			}

			s.isClosed = true
			s.runRound()
			if isShort := s.openings == 0 && s.commands[peer] == 0; isShort != (change == nil) {
				t.Errorf("%s: %d commands on the passive server, and the folders were opened %d times", name, s.commands[peer], s.openings)
			}
		})
	}
}

// Logins resume before the service learns of the activation that ends a pause.
func TestPausedServerGetsItsNextUIDBlockInAdvance(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		_ = s.service.runRound(context.Background(), Roles{Activation: 1, Active: LocalActive, IsPaused: true}, 0)
		if got, want := uint64(s.servers[local].(*modelServer).block), replication.FirstBlock(2, local); got != want {
			t.Errorf("the paused server has block %d, want %d", got, want)
		}
	})
}
