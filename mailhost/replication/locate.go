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
// records three directories on each server: the user's Home, and INBOX's Index
// and Mail. This file keeps those paths current, since the user database can
// change them at any time, and checks that their disks are mounted.

// locate looks up the mailbox's paths on both servers and records them in the
// checkpoint, without saving it. It sets IsLocated in the result so that the
// scheduler knows when to ask for the next lookup.
func (j *job) locate(ctx context.Context) error {
	for _, s := range BothSides {
		// Record nothing unless both lookups succeed. Without its Index, the
		// mailbox would have no fingerprint, as if its files had been lost.
		index, err := j.clientOn(s).LookupPath(ctx, mailbox.IndexPath, "INBOX") // "" for an in-memory index
		if err != nil {
			return err
		}
		path, err := j.clientOn(s).LookupPath(ctx, mailbox.MailPath, "INBOX")
		if err != nil {
			return err
		}
		if s == j.active {
			j.verifyActivePath(path)
		}

		// Home takes a separate lookup, LookupStorage, so keep the recorded one
		// unless we need that lookup below.
		loc := doveadm.Location{Index: index, Mail: path, Home: j.checkpoint.Locations[s].Home}

		// Update the checkpoint if the paths have changed or the files' owner isn't
		// known yet. We'll need both to archive the mailbox if the user is removed.
		if loc != j.checkpoint.Locations[s] || j.checkpoint.Storage[s].Owner == "" {
			files, err := j.clientOn(s).LookupStorage(ctx)
			if err != nil {
				return err
			}
			loc.Home = files.Home
			j.checkpoint.setLocation(s, loc, files)
		}
	}

	j.result.IsLocated = true
	return j.checkMounts(ctx) // job.run only checked the paths that were known before
}

// verifyActivePath checks that path, the user's current Mail directory on the
// active server, is the one in the checkpoint. If not, the scheduler may have
// been watching the wrong files, so the mailbox only counts as in sync up to
// the previous check, j.PathVerifiedAt. Either way, IsPathVerified tells the
// scheduler that the check was made. The caller must record the new path in the
// checkpoint.
func (j *job) verifyActivePath(path string) {
	if old := j.checkpoint.Locations[j.active].Mail; old != "" && old != path {
		j.checkpoint.recordRelocation(j.PathVerifiedAt, time.Now())
	}
	j.result.IsPathVerified = true
}

// MissingDiskHint is the advice appended to errors about an unmounted disk. It
// points to the docs because the right steps depend on the installation. On a
// pair of servers without watchdogs, the cluster doesn't resubmit mail
// automatically.
const MissingDiskHint = `see "The mail disk is missing" in docs/pair/recovery.md`

// checkMounts returns an error if the mailbox is under any of j.Unmounted, each
// server's mount points whose disk is missing. That error also wraps any
// failure to look up the user, so the caller can tell if the account is merely
// disabled.
func (j *job) checkMounts(ctx context.Context) error {
	for _, s := range BothSides {
		if len(j.Unmounted[s]) == 0 {
			continue
		}

		// Look up the home again, since the user may be new or may have moved
		// to another disk. If it has changed, the other recorded paths are out
		// of date too.
		l := j.checkpoint.Locations[s]
		home, err := j.clientOn(s).LookupHome(ctx)
		if err == nil && home != l.Home {
			l = doveadm.Location{Home: home}
		}

		if dir := l.FindContainingMount(j.Unmounted[s]); dir != "" {
			return errors.Join(fmt.Errorf("disk %s on the %s server is not mounted; %s", dir, s.RoleName(j.active), MissingDiskHint), err)
		}
	}
	return nil
}
