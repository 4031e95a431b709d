package watchdog

import (
	"cmp"
	"context"
	"path/filepath"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

// checkDirectories reports two problems that don't affect users yet:
//
//   - An account other than root can modify Dovecot's configuration, our state,
//     or the hook, which runs as root at every login. That account could
//     become root, as could one that can read the pair's secret.
//   - The disk that holds Dovecot's state_dir is full or read-only.
func (w *Watchdog) checkDirectories(ctx context.Context, _ runInfo) (found []api.Finding) {
	layout, err := dovecot.ReadLayout(ctx, w.Dovecot)
	if err != nil {
		return nil // settingsCheck reports an unreadable Dovecot configuration
	}

	if err := cmp.Or(layout.CheckPermissions(), layout.CheckSecret()); err != nil {
		found = newFinding(api.FindingPermissions, "%v", err)
	}
	// A disk that's merely low on space isn't reported.
	if d, err := w.readDisk(ctx, "state", filepath.Dir(layout.StateDir)); err == nil {
		if faults := d.findings(); hasKind(faults, api.FindingDiskUnusable) {
			found = append(found, api.Finding{Kind: api.FindingStateDisk, Detail: faults[0].Detail})
		}
	}
	return found
}
