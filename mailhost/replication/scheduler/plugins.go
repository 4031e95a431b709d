package scheduler

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
)

// If doveadm lacks a plugin that compresses or encrypts mail, a sync succeeds
// but its copies are unreadable. Setup rejects such a configuration, but it can
// change at any time, so every round checks both servers first.

// pluginState is what we know about one server's storage plugins.
type pluginState struct {
	doveadm.PluginReport
	check        doveadm.PluginCheck
	isUnverified bool      // the last check couldn't tell, so the report is older
	matchedAt    time.Time // when the last check that found no mismatch began
}

// checkPlugins returns an error if either server's storage plugins don't match.
// If it can't tell, as when a configuration file has a syntax error, the last
// result stands, because Dovecot can't load that file either.
func (p *Pair) checkPlugins(ctx context.Context, active side) (mismatch error) {
	for s := range p.plugins {
		known, role := &p.plugins[s], side(s).RoleName(active)
		began := time.Now()
		report, err := known.check(ctx)
		// A mismatch that's only in the files hasn't affected any mail yet.
		if err == nil && report.Mismatch != "" && known.Mismatch == "" && !report.LoadedAt.Equal(known.LoadedAt) {
			p.suspectJobsSince(known.matchedAt)
		}
		switch {
		case err != nil && !known.isUnverified:
			p.Logger.Warn("storage plugins not verified", "server", role, "error", err)
		// Correcting the files isn't enough. Dovecot has to load them too.
		case err == nil && (report.Mismatch != "" || !report.LoadedAt.Equal(known.LoadedAt)):
			known.PluginReport = report
		}
		known.isUnverified = err != nil

		if err == nil && known.Mismatch == "" {
			known.matchedAt = began
		}
		if known.Mismatch != "" {
			mismatch = fmt.Errorf(`on the %s server, %s and reload Dovecot; `+
				`then see "Rebuild unreadable replicas" in docs/pair/plugins.md`, role, known.Mismatch)
		}
	}
	return mismatch
}

// suspectsFile stores Pair.suspects.
const suspectsFile = "suspects"

var errSuspect = errors.New(`mail may have been replicated with the wrong plugins; ` +
	`see "Rebuild unreadable replicas" in docs/pair/plugins.md`)

// suspectJobsSince records which mailboxes have had a job since the given time.
// They're reported as failed until their next reseed. We leave that to the
// admin, because after a failover the passive server may have the intact copy.
func (p *Pair) suspectJobsSince(since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.accounts) == 0 { // no job has run since the service started
		return
	}

	suspects := map[string]time.Time{}
	for user, a := range p.accounts {
		if a.isRunning || a.endedAt.After(since) {
			suspects[user] = time.Now()
		} else if p.isSuspect(a) {
			suspects[user] = p.suspects[user]
		}
	}

	p.suspects = suspects
	p.storeSuspects()
}

// pruneSuspects forgets the mailboxes that have been reseeded or removed, which
// would be suspected again if their checkpoint were reset. p.mu must be held.
func (p *Pair) pruneSuspects() {
	count := len(p.suspects)
	maps.DeleteFunc(p.suspects, func(user string, _ time.Time) bool {
		a := p.accounts[user]
		return a == nil || a.checkpoint.IsRemoved || !p.isSuspect(a)
	})
	if len(p.suspects) < count {
		p.storeSuspects()
	}
}

func (p *Pair) storeSuspects() {
	if err := statedir.Store(p.files, suspectsFile, p.suspects); err != nil {
		p.Logger.Warn("cannot record which mailboxes may need a reseed", "error", err)
	}
}

// isSuspect reports whether a may have unreadable copies. p.mu must be held.
func (p *Pair) isSuspect(a *account) bool { return p.suspects[a.user].After(a.checkpoint.ReseededAt) }

func (p *Pair) hasPluginMismatch() bool {
	return slices.ContainsFunc(p.plugins, func(s pluginState) bool { return s.Mismatch != "" })
}
