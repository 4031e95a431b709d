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
// responds to lookups but shows empty mailboxes. The replication service knows
// where every mailbox is stored, and saves that information on both servers
// (doveadm.Disks). Before each report, we compare the local file with the
// current mounts, which works even while the other server is down.

const bootIDFile = "/proc/sys/kernel/random/boot_id"

// mountState describes any mail disks that are missing from this server.
type mountState struct {
	problem     string // description of what's missing, or "" if nothing is
	affectsMost bool   // most mailboxes are affected
	lostSince   mail.Time
	bootID      string // set only if mail is stored on a separate mount
}

// checkMounts updates p.mounts, and returns an error if most mailboxes are
// missing. If a disk hangs, it uses the previous result.
func (p *userProbe) checkMounts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()

	if p.state.StateDir == "" {
		layout, _ := dovecot.ReadLayout(ctx, p.Dovecot) // the settings check reports errors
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

func readMountState(d doveadm.Disks) (s mountState) {
	if len(d.Mounts) > 0 {
		id, _ := os.ReadFile(bootIDFile) // always present on Linux
		s.bootID = strings.TrimSpace(string(id))
	}

	var unmounted []string
	mailboxes := 0
	for _, dir := range d.ListUnmounted() {
		if d.Mounts[dir] > 0 { // ignore mount points that no longer hold any mailboxes
			unmounted = append(unmounted, dir)
			mailboxes += d.Mounts[dir]
		}
	}

	switch {
	case len(unmounted) > 0:
		s.problem, s.affectsMost = "nothing is mounted on "+strings.Join(unmounted, ", "), mailboxes > d.Mailboxes/2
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
