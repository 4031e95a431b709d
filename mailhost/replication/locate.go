package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// The scheduler watches each mailbox's files for changes, so the checkpoint
// records their paths on both servers. This file keeps those paths current,
// since the user database can change them at any time, and checks that their
// disks are mounted.

// locate looks up the mailbox's paths on both servers and records them in the
// checkpoint.
func (j *job) locate(ctx context.Context) error {
	for _, s := range BothSides {
		// Ignore lookup errors. An in-memory index has no path, and the next
		// command will report any other problem.
		loc := doveadm.Location{Home: j.checkpoint.Locations[s].Home}
		loc.Index, _ = j.on(s).LookupPath(ctx, mailbox.IndexPath, "INBOX")
		loc.Mail, _ = j.on(s).LookupPath(ctx, mailbox.MailPath, "INBOX")
		if loc.Mail == "" { // keep the old path on failure, or we couldn't detect a later move
			loc.Mail = j.checkpoint.Locations[s].Mail
		} else if s == j.active {
			j.recordLocation(loc.Mail)
		}

		// Record the directories and their owner if the paths have changed or
		// the owner isn't known yet. We'll need them to archive the mailbox if
		// the user is removed, and by then Dovecot can't tell us.
		if loc != j.checkpoint.Locations[s] || j.checkpoint.Storage[s].Owner == "" {
			files, err := j.on(s).LookupStorage(ctx)
			if err != nil {
				return err
			}
			loc.Home = files.Home
			j.checkpoint.setLocation(s, loc, files)
		}
	}

	j.result.IsLocated = true
	return j.checkMounts(ctx) // the new mail directories may not be on the same disk as the home
}

// recordLocation records that the username currently resolves to path on the
// active server. If that's a change, the scheduler may have been watching the
// wrong files since j.VerifiedAt, so the mailbox no longer counts as in sync
// past that time.
func (j *job) recordLocation(path string) {
	if old := j.checkpoint.Locations[j.active].Mail; old != "" && old != path {
		j.checkpoint.recordRelocation(j.VerifiedAt, time.Now())
	}
	j.result.IsVerified = true
}

// MissingDiskHint is the advice appended to errors about an unmounted disk. It
// points to the docs because the advice must also suit a pair of servers
// without watchdogs, where the cluster doesn't resubmit mail automatically.
const MissingDiskHint = `see "The mail disk is missing" in docs/operations/failover.md`

// checkMounts returns an error if either server is missing a disk that holds
// the mailbox. That error also wraps any failure to look up the user, so the
// caller can tell if the account is merely disabled.
func (j *job) checkMounts(ctx context.Context) error {
	for _, s := range BothSides {
		if len(j.Unmounted[s]) == 0 {
			continue
		}

		// Look up the home again, since the user may be new or may have moved
		// to another disk. If it has changed, the other recorded paths are out
		// of date too.
		l := j.checkpoint.Locations[s]
		home, err := j.on(s).LookupHome(ctx)
		if err == nil && home != l.Home {
			l = doveadm.Location{Home: home}
		}

		if dir := l.FindMount(j.Unmounted[s]); dir != "" {
			return errors.Join(fmt.Errorf("disk %s on the %s server is not mounted; %s", dir, s.RoleName(j.active), MissingDiskHint), err)
		}
	}
	return nil
}
