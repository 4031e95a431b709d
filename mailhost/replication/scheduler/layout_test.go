package scheduler

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hosttest"
	"mailraft/mailhost/replication"
)

func TestReloadDropsUnsafeShortcutsOrAsksForARestart(t *testing.T) {
	const listIndex, noListIndex = "mailbox_list_index = yes\n", "mailbox_list_index = no\n"
	const sharing = "namespace shared {\n  prefix = shared/%%u/\n  type = shared\n}\n"

	for name, c := range map[string]struct {
		settings                       string
		isLoaded, wantPolls, wantTrust bool
		wantRestart, wantUnknownNaming bool
	}{
		"the list index is turned off": {settings: noListIndex, isLoaded: true, wantPolls: true},
		"the edit isn't loaded":        {settings: noListIndex},
		"dirty syncs are allowed":      {settings: listIndex + "maildir_very_dirty_syncs = yes\n", isLoaded: true, wantTrust: true},
		"a new certificate":            {settings: listIndex, isLoaded: true},
		"sharing is turned on":         {settings: listIndex + sharing, isLoaded: true, wantRestart: true},
		"the naming changes":           {settings: listIndex, isLoaded: true, wantRestart: true, wantUnknownNaming: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := hosttest.New(t, hosttest.BaseSite)
			original, err := dovecot.ReadLayout(t.Context(), doveadm.Server{})
			h.Must(err)
			if c.wantUnknownNaming {
				original.Naming.Delimiters += "-"
			}
			h.Outputs["doveconf -aP"] = strings.ReplaceAll(h.Outputs["doveconf -aP"], listIndex, c.settings)

			testWatchedPair(t, 3, func(p seededPair) {
				time.Sleep(time.Hour) // until no delivery can be in progress
				p.runRounds()

				var report doveadm.PluginReport
				if c.isLoaded {
					report.LoadedAt = time.Now()
				}
				p.service.plugins = []pluginState{{check: func(context.Context) (doveadm.PluginReport, error) { return report, nil }}}

				p.service.Layout = original
				want := original
				want.TrustsIndexes, want.Naming.IsUnknown = c.wantTrust, c.wantUnknownNaming
				a := p.service.accounts[modelUser]
				for range 3 {
					time.Sleep(maxBackoff)
					lastJob := a.startedAt
					r := p.runRound()
					p.expectNoAlarm(r)
					if r.NeedsRestart != c.wantRestart {
						p.t.Errorf("NeedsRestart = %t, want %t", r.NeedsRestart, c.wantRestart)
					}
					if hadJob := a.startedAt.After(lastJob); hadJob != c.wantPolls {
						p.t.Errorf("the idle mailbox had a job = %t, want %t", hadJob, c.wantPolls)
					}
				}
				if !reflect.DeepEqual(p.service.Layout, want) {
					p.t.Errorf("the layout is %+v, want %+v", p.service.Layout, want)
				}

				if p.service.reloadExemptionSettings(t.Context()); p.service.forbidsBumpExemptions != (c.settings != listIndex) {
					p.t.Errorf("forbidsBumpExemptions = %t", p.service.forbidsBumpExemptions)
				}
			})
		})
	}
}

// A disabled account can't be synced to a new server. Without surveys, only its
// jobs can tell that the mailbox is missing there.
func TestOnlyCopyIsStillReportedWithoutFingerprints(t *testing.T) {
	p, all := newPairWithUsers(2)
	p.usesFingerprints = true
	a := all[0]
	a.checkpoint = summarizeSynced()
	a.checkpoint.Locations[peer].Index = "/mail/user00"
	a.checkpoint.Copies[local].IsOnlyCopy = true
	a.state, a.err = replication.Denied, errDenied

	p.stopUsingFingerprints()
	a.checkpoint.PushActivation = 1
	for _, a.isUnlisted = range []bool{false, true} {
		if got := p.listUnreplicated()[local]; len(got) != 1 {
			t.Errorf("isUnlisted = %t: the unreplicated mailboxes are %q, want the disabled one", a.isUnlisted, got)
		}
	}
}
