package scheduler

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
)

// countingSite runs the service against the model and counts the mail commands
// sent to each server.
type countingSite struct {
	*history
	commands [2]int
	runs     int
	openings int // commands that open all folders
}

// testCountingSite runs test against a site whose mailbox is in sync and idle.
func testCountingSite(t *testing.T, test func(*countingSite)) {
	synctest.Test(t, func(*testing.T) {
		s := &countingSite{history: newModelHistory(1, time.Now)}
		s.useFingerprints()
		s.service.site.Servers = s
		s.playFor(testRound)

		s.send(s.addLetter(), false)
		s.servers[local].logIn()
		s.playFor(15 * time.Minute)
		s.service.accounts[modelUser].locatedAt = time.Now()

		*s = countingSite{history: s.history}
		test(s)
	})
}

func (s *countingSite) Execute(ctx context.Context, on side, c doveadm.Command) ([]byte, error) {
	s.commands[on]++
	switch {
	case c.Name == "sync":
		s.runs++
	case c.Name == "fetch" && c.Columns == "uid":
		s.openings++
	}
	return s.history.Execute(ctx, on, c)
}

// playFor runs a round every four seconds, which is the service's default.
func (s *countingSite) playFor(length time.Duration) (r Result) {
	const every = 4 * time.Second
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(every) {
		roles, _ := s.service.readRoles(context.Background()) // the model does not fail
		r, _ = s.service.synchronize(context.Background(), roles, every)
	}
	return r
}

func (s *countingSite) markRead() {
	s.servers[local].act(action{kind: marksRead, folder: "INBOX", uid: s.listFolders(local, "INBOX")[0].UID})
}

func TestDeliveryCausesOnePushAndFewCommands(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.send(s.addLetter(), false)
		s.playFor(time.Minute)

		if s.runs != 1 {
			t.Errorf("got %d pushes, want 1", s.runs)
		}
		if s.commands[local] > 10 || s.commands[peer] > 5 {
			t.Errorf("got %v commands per server, want at most 10 locally and 5 on the peer", s.commands)
		}
	})
}

func TestFoldersAreOpenedOnlyForADelivery(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.markRead()
		if s.playFor(time.Minute); s.runs != 1 || s.openings != 0 {
			t.Errorf("flag change caused %d pushes and opened the folders %d times, want 1 and 0", s.runs, s.openings)
		}

		// A delivery to a locked folder leaves no other sign.
		s.servers[local].(*modelServer).home.deliveredAt = time.Now()
		if s.playFor(time.Minute); s.openings != 2 {
			t.Errorf("delivery opened the folders %d times, want once at its start and once at its end", s.openings)
		}
	})
}

func TestReportWaitsForADeliveryThatIsUnderWay(t *testing.T) {
	testCountingSite(t, func(s *countingSite) {
		s.servers[local].(*modelServer).home.deliveredAt = time.Now()
		opened := s.playFor(time.Second).Through

		if got := s.playFor(5 * time.Second).Through; !got.Equal(opened) {
			t.Errorf("Through is %v after the folders were last opened, want 0", got.Sub(opened))
		}
	})
}

func TestChangeAtAnyStepOfAJobIsReplicated(t *testing.T) {
	for step := range 25 {
		testCountingSite(t, func(s *countingSite) {
			s.servers[local].act(action{kind: writes, target: "INBOX", letter: s.addLetter()})
			s.runRoundWith(step, s.markRead)
			s.playFor(time.Minute)

			if onActive, onPassive := s.list(local), s.list(peer); !slices.Equal(onActive, onPassive) {
				t.Errorf("after a change at step %d, passive server has %v, want %v", step, onPassive, onActive)
			}
		})
	}
}

// The first job may start before the log has an entry later than these
// deliveries, so a switchover needs another comparison.
func TestMailFromBeforeTheFirstRoundIsComparedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &countingSite{history: newModelHistory(1, time.Now)}
		s.send(s.addLetter(), false)
		s.useFingerprints()
		s.service.site.Servers = s

		if s.playFor(time.Minute); s.openings != 2 {
			t.Errorf("the folders were opened %d times, want twice", s.openings)
		}
	})
}
