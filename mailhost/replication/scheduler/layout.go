package scheduler

import (
	"context"

	"mailraft/mailhost/dovecot"
)

// The service reads Dovecot's layout when it starts, and uses it for both
// servers. We don't adopt later changes, because the peer may not have them
// yet. The exceptions are settings that make our shortcuts unsafe, since doing
// without those works on any server.

// checkIndexSettings stops relying on Dovecot's indexes if the local server's
// settings no longer allow it. It only reads them if checkPlugins has seen a
// reload.
func (p *Pair) checkIndexSettings(ctx context.Context) {
	if len(p.plugins) == 0 || p.plugins[local].LoadedAt.Equal(p.layoutLoadedAt) {
		return
	}

	l, err := dovecot.ReadLayout(ctx, p.Local)
	if err != nil {
		return // the next round tries again
	}
	p.layoutLoadedAt = p.plugins[local].LoadedAt

	p.TrustsIndexes = p.TrustsIndexes || l.TrustsIndexes
	// Dovecot leaves a disabled list index in place, so fingerprints would
	// silently stop changing for most folders.
	if p.usesFingerprints && !l.HasListIndex {
		p.Logger.Warn("mailbox_list_index is off, will poll every mailbox; restart mailraft-host if you turn it back on")
		p.stopUsingFingerprints()
	}
}

// stopUsingFingerprints ends the surveys and discards their results, which
// would otherwise make the mailboxes look unchanged forever.
func (p *Pair) stopUsingFingerprints() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.usesFingerprints = false
	for _, a := range p.accounts {
		a.fingerprints, a.hadFiles, a.isUnmounted = fingerprints{}, [2]bool{}, [2]bool{}
	}
}
