package scheduler

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hosttest"
)

func TestServiceRestartsOnlyIfAReloadChangesTheLayout(t *testing.T) {
	for name, c := range map[string]struct {
		listIndex             string
		isLoaded, wantRestart bool
	}{
		"the list index is turned off": {listIndex: "no", isLoaded: true, wantRestart: true},
		"the edit isn't loaded":        {listIndex: "no"},
		"a new certificate":            {listIndex: "yes", isLoaded: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := hosttest.New(t, hosttest.BaseSite)
			layout, err := dovecot.ReadLayout(t.Context(), doveadm.Server{})
			h.Must(err)
			const setting = "mailbox_list_index = "
			h.Outputs["doveconf -aP"] = strings.ReplaceAll(h.Outputs["doveconf -aP"], setting+"yes", setting+c.listIndex)

			synctest.Test(t, func(t *testing.T) {
				s := &switchingSite{history: newModelHistory(1, time.Now)}
				s.roles.Store(&Roles{Activation: 1})
				p := s.service
				p.Boundary, p.Layout = s, layout

				var report doveadm.PluginReport
				if c.isLoaded {
					report.LoadedAt = time.Now()
				}
				p.plugins = []pluginState{{check: func(context.Context) (doveadm.PluginReport, error) { return report, nil }}}

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				p.runUntilRolesChange(ctx, *s.roles.Load(), testRound)
				if hasStopped := ctx.Err() == nil; hasStopped != c.wantRestart || p.isLayoutStale != c.wantRestart {
					t.Errorf("stopped = %t, isLayoutStale = %t, want %t", hasStopped, p.isLayoutStale, c.wantRestart)
				}

				if p.reloadExemptionSettings(t.Context()); p.forbidsBumpExemptions != (c.listIndex == "no") {
					t.Errorf("forbidsBumpExemptions = %t", p.forbidsBumpExemptions)
				}
			})
		})
	}
}
