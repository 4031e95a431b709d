package watchdog

import (
	"context"
	"path/filepath"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

// checkDirectories reports unsafe permissions on the hook and state
// directories, and a full or read-only state disk. These are early warnings
// that don't affect users yet.
func (w *Watchdog) checkDirectories(ctx context.Context, _ runInfo) (found []api.Finding) {
	layout, err := dovecot.ReadLayout(ctx, w.Dovecot)
	if err != nil {
		return nil // the settings check reports this
	}

	if err := layout.CheckPermissions(); err != nil {
		found = newFinding(api.FindingPermissions, "%v", err)
	}
	if d, err := w.readDisk(ctx, "state", filepath.Dir(layout.StateDir)); err == nil {
		if faults := d.findings(); hasKind(faults, api.FindingDiskUnusable) {
			found = append(found, api.Finding{Kind: api.FindingStateDisk, Detail: faults[0].Detail})
		}
	}
	return found
}
