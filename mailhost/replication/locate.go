package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// The scheduler watches the files of a mailbox, so the checkpoint has their place on both servers. The user database can change that
// place at any time, and its disk can be missing.

// locate asks both servers where they keep the mailbox.
func (j *job) locate(ctx context.Context) error {
	for _, s := range BothSides {
		// A path is empty if the index is in memory. The next command reports other errors.
		found := doveadm.Location{Home: j.last.Locations[s].Home}
		found.Index, _ = j.on(s).FindPath(ctx, mailbox.IndexPath, "INBOX")
		found.Mail, _ = j.on(s).FindPath(ctx, mailbox.MailPath, "INBOX")
		if found.Mail == "" { // a failure must not erase the path by which a move is noticed
			found.Mail = j.last.Locations[s].Mail
		} else if s == j.active {
			j.noteLocation(found.Mail)
		}

		// Dovecot knows nothing about a removed user, so the checkpoint must have the directories and their owner in advance.
		if found != j.last.Locations[s] || j.last.Storage[s].Owner == "" {
			files, err := j.on(s).FindStorage(ctx)
			if err != nil {
				return err
			}
			found.Home = files.Home
			j.last.setLocation(s, found, files)
		}
	}

	j.result.IsLocated = true
	return j.checkMounts(ctx) // new mail directories may be on another disk than the home
}

// noteLocation records that the active server has just led the name to a path.
func (j *job) noteLocation(path string) {
	if old := j.last.Locations[j.active].Mail; old != "" && old != path {
		j.last.noteMove(j.VerifiedAt, time.Now())
	}
	j.result.IsVerified = true
}

// DiskRemedy ends the error about a missing disk. It also serves a pair without watchdogs, whose boundary does not resubmit by itself.
const DiskRemedy = `see "The mail disk is missing" in docs/operations/failover.md`

// checkMounts returns an error if either server lacks a disk of the mailbox. The error also says whether Dovecot denies the user.
func (j *job) checkMounts(ctx context.Context) error {
	for _, s := range BothSides {
		if len(j.Unmounted[s]) == 0 {
			continue
		}

		// The user may be new, or may have moved to another disk.
		l := j.last.Locations[s]
		home, err := j.on(s).FindHome(ctx)
		if err == nil && home != l.Home {
			l = doveadm.Location{Home: home}
		}

		if dir := l.FindMount(j.Unmounted[s]); dir != "" {
			return errors.Join(fmt.Errorf("disk %s on the %s server is not mounted; %s", dir, s.NameRole(j.active), DiskRemedy), err)
		}
	}
	return nil
}
