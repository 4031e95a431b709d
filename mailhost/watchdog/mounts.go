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

// A Dovecot without its mail disk answers all lookups, and shows empty mailboxes. The service of the pair knows where all mailboxes
// are, and leaves that knowledge on each server (doveadm.Disks). This file compares it with the present mounts before each report,
// so it also works while the other server is down.

const bootIDFile = "/proc/sys/kernel/random/boot_id"

// mountState is the result of that comparison.
type mountState struct {
	fault     string // names the missing disks; empty if there are none
	hitsMost  bool   // they have most of the mailboxes
	lostSince mail.Time
	bootID    string // empty unless mail is on a disk of its own
}

// checkMounts returns an error if most users lack their mail. If a disk hangs, the last result stays.
func (p *userProbe) checkMounts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()

	if p.memory.StateDir == "" {
		layout, _ := dovecot.ReadLayout(ctx, p.Dovecot) // the check of the settings reports a failure
		p.memory.StateDir = layout.StateDir
	}
	dir := p.memory.StateDir

	found, err := await(ctx, &p.guard, doveadm.DisksFile, func() (mountState, error) { return readMountState(doveadm.ReadDisks(dir)), nil })

	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.mounts = found
	}
	if p.mounts.hitsMost {
		return errors.New(p.mounts.fault)
	}
	return nil
}

func readMountState(d doveadm.Disks) (s mountState) {
	if len(d.Mounts) > 0 {
		id, _ := os.ReadFile(bootIDFile) // Linux always has it
		s.bootID = strings.TrimSpace(string(id))
	}

	var unmounted []string
	mailboxes := 0
	for _, dir := range d.ListUnmounted() {
		if d.Mounts[dir] > 0 { // otherwise the site has moved its mail elsewhere
			unmounted = append(unmounted, dir)
			mailboxes += d.Mounts[dir]
		}
	}

	switch {
	case len(unmounted) > 0:
		s.fault, s.hitsMost = "nothing is mounted on "+strings.Join(unmounted, ", "), mailboxes > d.Mailboxes/2
	case d.Loss.Dir != "":
		s.fault, s.hitsMost = "most mailboxes have disappeared from "+d.Loss.Dir, true
		s.lostSince = mail.At(d.Loss.Since)
	}
	return s
}

// addTo completes a report.
func (s mountState) addTo(r *api.ServerReport) {
	r.BootID, r.LostSince = s.bootID, s.lostSince
	if s.fault != "" {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingDiskMissing, Detail: s.fault})
	}
}
