package scheduler

import (
	"context"
	"reflect"

	"mailraft/mailhost/dovecot"
)

// The service reads Dovecot's layout when it starts, and uses it for both
// servers. We don't adopt later changes, because the peer may not have them
// yet. Instead, we ask the admin for a restart. In the meantime, we drop any
// shortcuts that have become unsafe, since doing without works on any server.

// checkLayout compares the local server's layout with the one that we're using.
// It only reads the settings if checkPlugins has seen a reload.
func (p *Pair) checkLayout(ctx context.Context) {
	if len(p.plugins) == 0 || p.plugins[local].LoadedAt.Equal(p.layoutLoadedAt) {
		return
	}

	l, err := dovecot.ReadLayout(ctx, p.Local)
	if err != nil {
		return // the next round tries again
	}
	p.layoutLoadedAt = p.plugins[local].LoadedAt

	p.mu.Lock()
	defer p.mu.Unlock()
	p.TrustsIndexes = p.TrustsIndexes || l.TrustsIndexes
	// With the wrong naming, the cluster could mistake one user's mail for
	// another's, and not resubmit it.
	p.Naming.IsUnknown = p.Naming.IsUnknown || l.Naming != p.Naming
	// Dovecot leaves a disabled list index in place, so fingerprints would
	// silently stop changing for most folders.
	if p.usesFingerprints && !l.HasListIndex {
		p.Logger.Warn("mailbox_list_index is off, will poll every mailbox; restart mailraft-host if you turn it back on")
		p.stopUsingFingerprints()
	}

	l.TrustsIndexes, l.HasListIndex = p.TrustsIndexes, p.HasListIndex // both are safe without a restart
	p.needsRestart = !reflect.DeepEqual(l, p.Layout)
}

// stopUsingFingerprints ends the surveys and discards their results, which
// would otherwise make the mailboxes look unchanged forever. p.mu must be held.
func (p *Pair) stopUsingFingerprints() {
	p.usesFingerprints = false
	for _, a := range p.accounts {
		a.fingerprints, a.hadFiles, a.isUnmounted = fingerprints{}, [2]bool{}, [2]bool{}
	}
}
