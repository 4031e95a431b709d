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
		loc := doveadm.Location{Home: j.last.Locations[s].Home}
		loc.Index, _ = j.on(s).LookupPath(ctx, mailbox.IndexPath, "INBOX")
		loc.Mail, _ = j.on(s).LookupPath(ctx, mailbox.MailPath, "INBOX")
		if loc.Mail == "" { // keep the old path on failure, or we couldn't detect a later move
			loc.Mail = j.last.Locations[s].Mail
		} else if s == j.active {
			j.recordLocation(loc.Mail)
		}

		// Record the directories and their owner now, because Dovecot can't
		// tell us once the user has been removed.
		if loc != j.last.Locations[s] || j.last.Storage[s].Owner == "" {
			files, err := j.on(s).LookupStorage(ctx)
			if err != nil {
				return err
			}
			loc.Home = files.Home
			j.last.setLocation(s, loc, files)
		}
	}

	j.result.IsLocated = true
	return j.checkMounts(ctx) // the new mail directories may not be on the same disk as the home
}

// recordLocation records that the username currently resolves to path on the
// active server, and whether that's a change.
func (j *job) recordLocation(path string) {
	if old := j.last.Locations[j.active].Mail; old != "" && old != path {
		j.last.recordRelocation(j.VerifiedAt, time.Now())
	}
	j.result.IsVerified = true
}

// MissingDiskHint is the advice appended to errors about an unmounted disk. It
// also applies to a pair without watchdogs, where the cluster doesn't resubmit
// mail automatically.
const MissingDiskHint = `see "The mail disk is missing" in docs/operations/failover.md`

// checkMounts returns an error if a disk that holds the mailbox isn't mounted
// on either server. The error wraps any failure to look up the user, so the
// caller can tell whether Dovecot denies the account.
func (j *job) checkMounts(ctx context.Context) error {
	for _, s := range BothSides {
		if len(j.Unmounted[s]) == 0 {
			continue
		}

		// Look up the home again, since the user may be new or may have moved
		// to another disk.
		l := j.last.Locations[s]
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
