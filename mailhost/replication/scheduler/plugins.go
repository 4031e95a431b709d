package scheduler

import (
	"context"
	"fmt"
	"slices"

	"mailraft/mailhost/doveadm"
)

// If doveadm lacks a plugin that compresses or encrypts mail, a sync succeeds
// but its copies are unreadable. Setup rejects such a configuration, but it can
// change at any time, so every round checks both servers first.

// pluginState is what we know about one server's storage plugins.
type pluginState struct {
	doveadm.PluginReport
	check        doveadm.PluginCheck
	isUnverified bool // the last check couldn't tell, so the report is older
}

// checkPlugins returns an error if either server's storage plugins don't match.
// If it can't tell, as when a configuration file has a syntax error, the last
// result stands, because Dovecot can't load that file either.
func (p *Pair) checkPlugins(ctx context.Context, active side) (mismatch error) {
	for s := range p.plugins {
		known, role := &p.plugins[s], side(s).RoleName(active)
		report, err := known.check(ctx)
		switch {
		case err != nil && !known.isUnverified:
			p.Logger.Warn("storage plugins not verified", "server", role, "error", err)
		// Correcting the files isn't enough. Dovecot has to load them too.
		case err == nil && (report.Mismatch != "" || !report.LoadedAt.Equal(known.LoadedAt)):
			known.PluginReport = report
		}
		known.isUnverified = err != nil

		if known.Mismatch != "" {
			mismatch = fmt.Errorf(`on the %s server, %s and reload Dovecot; `+
				`then see "Rebuild unreadable replicas" in docs/install/plugins.md`, role, known.Mismatch)
		}
	}
	return mismatch
}

func (p *Pair) hasPluginMismatch() bool {
	return slices.ContainsFunc(p.plugins, func(s pluginState) bool { return s.Mismatch != "" })
}
