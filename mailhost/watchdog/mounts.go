package watchdog

import (
	"context"
	"errors"
	"os"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// This file detects a missing mail disk. Without its disk, Dovecot still
// responds to lookups but shows empty mailboxes. The mailbox replication
// service knows where every mailbox is stored, and saves the number of
// mailboxes under each mount point in doveadm.DisksFile on both servers. Before
// each report, we compare the local file with the current mounts, which works
// even while the other server is down.

const bootIDFile = "/proc/sys/kernel/random/boot_id"

// mountState describes any mail disks that are missing from this server.
type mountState struct {
	problem     string // description of what's missing, or "" if nothing is
	affectsMost bool   // more than half of the mailboxes are missing
	// lostSince is when the missing mailboxes were last intact. It's only set
	// if they disappeared without any disk being unmounted.
	lostSince mail.Time
	// bootID changes on every boot, and is only set if mail is stored on a
	// separate mount. Dovecot can start before that disk is mounted, too early
	// for us to notice, so the members treat each boot as if the disk had been
	// missing.
	bootID string
}

// checkMounts updates p.mounts for the next report. It returns an error if most
// mailboxes are missing, in which case the caller reports that Dovecot can't
// serve users. If a disk hangs, it uses the previous result.
func (p *userProbe) checkMounts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()

	// Find the directory that holds DisksFile, unless we already know it.
	if p.state.StateDir == "" {
		layout, _ := dovecot.ReadLayout(ctx, p.Dovecot) // settingsCheck reports errors
		p.state.StateDir = layout.StateDir
	}
	dir := p.state.StateDir

	found, err := await(ctx, &p.guard, doveadm.DisksFile, func() (mountState, error) { return readMountState(doveadm.ReadDisks(dir)), nil })

	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.mounts = found
	}
	if p.mounts.affectsMost {
		return errors.New(p.mounts.problem)
	}
	return nil
}

// readMountState compares d with what's mounted now. It can block on a failing
// disk.
func readMountState(d doveadm.Disks) (s mountState) {
	// d.Mounts counts the mailboxes under each mount point, other than / and
	// any that contain the state directory, such as /var.
	if len(d.Mounts) > 0 {
		id, _ := os.ReadFile(bootIDFile) // always present on Linux
		s.bootID = strings.TrimSpace(string(id))
	}

	var unmounted []string
	missingMailboxes := 0
	for _, dir := range d.ListUnmounted() {
		if d.Mounts[dir] > 0 { // ignore mount points that no longer hold any mailboxes
			unmounted = append(unmounted, dir)
			missingMailboxes += d.Mounts[dir]
		}
	}

	switch {
	case len(unmounted) > 0:
		s.problem, s.affectsMost = "nothing is mounted on "+strings.Join(unmounted, ", "), missingMailboxes > d.Mailboxes/2
	// Everything is mounted, but the replication service saw most mailboxes
	// vanish, for example because an empty disk was mounted instead.
	case d.Loss.Dir != "":
		s.problem, s.affectsMost = "most mailboxes have disappeared from "+d.Loss.Dir, true
		s.lostSince = mail.At(d.Loss.Since)
	}
	return s
}

// addTo adds the mount state to r, including a finding if a disk is missing.
func (s mountState) addTo(r *api.ServerReport) {
	r.BootID, r.LostSince = s.bootID, s.lostSince
	if s.problem != "" {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingDiskMissing, Detail: s.problem})
	}
}
