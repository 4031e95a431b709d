package scheduler

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

func TestPluginMismatchLastsUntilDovecotLoadsTheFix(t *testing.T) {
	for s, role := range map[side]string{local: "active", peer: "passive"} {
		p, _ := newPairWithUsers(0)
		matches := func(context.Context) (doveadm.PluginReport, error) { return doveadm.PluginReport{}, nil }
		p.plugins = []pluginState{{check: matches}, {check: matches}}

		for _, step := range []struct {
			name, mismatch string
			loadedAt       int64
			err            error
			wantStop       bool
		}{
			{name: "the plugins match", loadedAt: 1},
			{name: "the check can't tell", err: errBroken},
			{name: "a bad edit", mismatch: "zlib", loadedAt: 1, wantStop: true},
			{name: "a reload", mismatch: "zlib", loadedAt: 2, wantStop: true},
			{name: "a fix with a syntax error", err: errBroken, wantStop: true},
			{name: "a fix that isn't loaded", loadedAt: 2, wantStop: true},
			{name: "the fix is loaded", loadedAt: 3},
		} {
			report := doveadm.PluginReport{Mismatch: step.mismatch, LoadedAt: time.Unix(step.loadedAt, 0)}
			p.plugins[s].check = func(context.Context) (doveadm.PluginReport, error) { return report, step.err }
			err := p.checkPlugins(t.Context(), local)
			if (err != nil) != step.wantStop || err != nil && !strings.Contains(err.Error(), "on the "+role+" server, zlib") {
				t.Errorf("%s on the %s server: got %v", step.name, role, err)
			}
		}
	}
}

func TestMailboxSyncedDuringAMismatchFailsUntilItIsReseeded(t *testing.T) {
	for name, c := range map[string]struct{ hasJob, isLoaded, wantFailure bool }{
		"a job overlaps the reload": {hasJob: true, isLoaded: true, wantFailure: true},
		"the mailbox is idle":       {isLoaded: true},
		"the edit is never loaded":  {hasJob: true},
	} {
		t.Run(name, func(t *testing.T) {
			testWatchedPair(t, 3, func(p seededPair) {
				time.Sleep(time.Hour) // until no delivery can be in progress
				p.runRounds()

				var report doveadm.PluginReport
				p.service.plugins = []pluginState{{check: func(context.Context) (doveadm.PluginReport, error) { return report, nil }}}
				p.beforeStep = func() { time.Sleep(time.Millisecond) }
				if c.hasJob {
					p.saveTo("Work")
				}
				p.runRound()

				report.Mismatch = "zlib"
				if c.isLoaded {
					report.LoadedAt = time.Now()
				}
				p.runRound()
				p.restartService()
				if r := p.runRounds(); (len(r.Failed) == 1 && r.Failed[0].Err == errSuspect) != c.wantFailure {
					p.t.Errorf("after the fix, the failures are %v", r.Failed)
				}

				p.runRequest(replication.Reseed)
				p.expectNoAlarm(p.runRounds())

				p.files.Delete(modelUser + ".json") // the checkpoint
				p.restartService()
				p.expectNoAlarm(p.runRounds())
			})
		})
	}
}

func TestPluginMismatchCancelsARunningSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &switchingSite{history: newModelHistory(1, time.Now), syncTime: 50 * time.Second}
		s.send(s.addLetter(), false)
		s.settle()
		s.send(s.addLetter(), false)

		s.service.Boundary, s.service.servers, s.service.site.Servers = s, s, s
		s.roles.Store(&Roles{Activation: 1})
		began := time.Now()
		s.service.plugins = []pluginState{{check: func(context.Context) (r doveadm.PluginReport, _ error) {
			if time.Since(began) > 10*time.Second {
				r.Mismatch = "zlib"
			}
			return r, nil
		}}}

		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s.service.runUntilRolesChange(ctx, *s.roles.Load(), testRound)
		if took := time.Since(began); took < 10*time.Second || took >= s.syncTime {
			t.Errorf("the jobs ended after %v of virtual time", took)
		}
	})
}
