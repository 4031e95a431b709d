package scheduler

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
)

// switchingSite runs the service against the model. Its fake cluster requests
// the final round as soon as the catch-up is reported.
type switchingSite struct {
	*history
	roles    atomic.Pointer[Roles]
	syncTime time.Duration // duration of each "doveadm sync"
	closedAt time.Time
	last     chan Result
}

func (s *switchingSite) Roles(context.Context) (Roles, error) { return *s.roles.Load(), nil }

func (s *switchingSite) Report(_ context.Context, r Result) error {
	switch {
	case r.FinalPhaseDeadline != 0:
		s.last <- r
	case r.CatchUpDeadline != 0:
		s.close()
	}
	return nil
}

// These cluster log times are decades behind the service's clock.
const catchUpLogTime, closedLogTime mail.Time = 1000, 2000

func (s *switchingSite) close() {
	s.roles.Store(&Roles{Activation: 1, FinalPhaseDeadline: 1, LogTime: closedLogTime})
}

func (s *switchingSite) Execute(ctx context.Context, on side, c doveadm.Command) ([]byte, error) {
	switch {
	case c.IsHook && c.Args[0] == "end-sessions":
		s.closedAt = time.Now()
		return nil, nil
	case c.Name == "sync":
		await.Sleep(ctx, s.syncTime)
	}
	return s.history.Execute(ctx, on, c)
}

func TestBacklogDoesNotKeepTheServerClosed(t *testing.T) {
	const never = time.Hour
	for name, c := range map[string]struct {
		forcedAfter, closedFor time.Duration
		isCopied               bool
	}{
		"the catch-up copies it":      {forcedAfter: never, isCopied: true},
		"a forced switch leaves it":   {forcedAfter: 15 * time.Second},
		"it comes after the catch-up": {closedFor: finalJobTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &switchingSite{history: newModelHistory(1, time.Now), syncTime: 50 * time.Second, last: make(chan Result, 9)}
			s.send(s.addLetter(), false)
			s.settle()
			s.send(s.addLetter(), false)

			s.service.Boundary, s.service.servers, s.service.site.Servers = s, s, s
			s.roles.Store(&Roles{Activation: 1, CatchUpDeadline: 1, LogTime: catchUpLogTime})
			defer time.AfterFunc(c.forcedAfter, s.close).Stop()
			go func() {
				for t.Context().Err() == nil {
					roles, _ := s.service.readRoles(t.Context())
					s.service.runUntilRolesChange(t.Context(), roles, time.Minute/2)
				}
			}()

			r := <-s.last
			if got := time.Since(s.closedAt); got != c.closedFor {
				t.Errorf("%s: the server was closed for %v, want %v", name, got, c.closedFor)
			}
			failed, compared := []Failure{{Mailbox: modelUser, State: replication.Failed, Err: errSlow}}, []api.ComparedMailbox(nil)
			if c.isCopied {
				failed, compared = nil, []api.ComparedMailbox{{Mailbox: modelUser, After: closedLogTime}}
			}
			if !slices.Equal(r.Failed, failed) || !slices.Equal(r.Compared, compared) {
				t.Errorf("%s: final round has the wrong failures %v or comparisons %v", name, r.Failed, r.Compared)
			}
		})
	}
}

func TestFingerprintsDoNotCountAsAComparison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(2)
		for _, logTime := range []mail.Time{catchUpLogTime, closedLogTime} {
			all[1].fingerprints[local] += 1 << 32
			current := round{passive: peer, began: time.Now(), logTime: logTime}
			playRound(t, p, all, current, reportInSync)
			time.Sleep(testRound)
		}

		r := p.summarize(Roles{}, nil)
		want := []api.ComparedMailbox{{Mailbox: "user00", After: catchUpLogTime}, {Mailbox: "user01", After: closedLogTime}}
		if got := p.listCompared(r); !slices.Equal(got, want) {
			t.Errorf("compared: %v, want %v", got, want)
		}
		if p.damage.FoundAt = time.Now(); len(p.listCompared(r)) > 0 {
			t.Error("comparisons made before the damage were still reported")
		}
	})
}

// lockedSite delays or fails the command that a job uses to open the folders.
type lockedSite struct {
	*history
	wait time.Duration
	err  error
}

func (s lockedSite) Execute(ctx context.Context, on side, c doveadm.Command) ([]byte, error) {
	if c.Name == "fetch" && c.Columns == "uid" {
		time.Sleep(s.wait)
		return []byte("[]"), s.err
	}
	return s.history.Execute(ctx, on, c)
}

func TestJobIsAComparisonOnlyIfItHasOpenedAllFolders(t *testing.T) {
	for name, c := range map[string]struct {
		site lockedSite
		want mail.Time
	}{
		"the lock is released": {site: lockedSite{wait: 10 * time.Second}, want: closedLogTime},
		"Dovecot gives up":     {site: lockedSite{wait: 2 * time.Minute}},
		"a folder fails":       {site: lockedSite{err: errors.New("permission denied")}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := c.site
			s.history = newModelHistory(1, time.Now)
			s.send(s.addLetter(), false)
			s.settle()
			time.Sleep(testRound)

			s.service.servers, s.service.site.Servers = s, s
			err := s.service.runRound(t.Context(), Roles{Activation: 1, LogTime: closedLogTime}, 0)
			a := s.service.accounts[modelUser]
			if err := errors.Join(err, a.err); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if a.comparedAfter != c.want {
				t.Errorf("%s: compared after %v, want %v", name, a.comparedAfter, c.want)
			}
		})
	}
}

func TestDailyScanWaitsForTheEndOfASwitchover(t *testing.T) {
	testWatchedPair(t, 5, func(p seededPair) {
		scans := 0
		p.intercept(func(_ side, c doveadm.Command) ([]byte, error) {
			if c.IsHook && c.Args[0] == string(mailbox.OpRescan) {
				scans++
			}
			return nil, nil
		})
		time.Sleep(23 * time.Hour) // the scan is due, and waits for the next job

		for _, isClosed := range []bool{true, false} {
			p.isClosed = isClosed
			p.servers[local].(*modelServer).logouts++
			if p.runRound(); (scans == 0) != isClosed {
				t.Errorf("closed=%t: a logout caused %d scans", isClosed, scans)
			}
		}
	})
}
