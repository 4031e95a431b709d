package scheduler

import (
	"context"
	"reflect"

	"mailraft/mailhost/dovecot"
)

// The service reads Dovecot's layout when it starts, but an admin can change it
// at any time. For example, turning off mailbox_list_index leaves the index in
// place, so fingerprints would silently stop changing for most folders. Run
// therefore starts over when Dovecot loads a different layout.

// hasLayoutChanged reports whether the local Dovecot has loaded settings that
// don't match p.Layout. It only reads them if checkPlugins has seen a reload.
// Most reloads are for a new certificate, and mustn't cancel a long sync.
func (p *Pair) hasLayoutChanged(ctx context.Context) bool {
	if len(p.plugins) == 0 || p.plugins[local].LoadedAt.Equal(p.layoutLoadedAt) {
		return false
	}

	l, err := dovecot.ReadLayout(ctx, p.Local)
	if err != nil {
		return false // the next round tries again
	}
	p.layoutLoadedAt = p.plugins[local].LoadedAt
	return !reflect.DeepEqual(l, p.Layout)
}
