package pair

import (
	"context"
	"fmt"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/mailbox"
)

// On a full disk, Dovecot reports an internal error, a quota, or a broken connection, and does not name the server. So
// the service looks at the disks of both servers after a failure.

// A disk counts as full below these limits. It is rarely at zero, because Dovecot removes a message that it could not finish.
const (
	freeBytesMin  = 64 << 20
	freeInodesMin = 100
)

// nameFullDisk puts a full disk of the mailbox in front of the error of a job.
func (a *account) nameFullDisk(ctx context.Context, err error) error {
	isExplained := isAboutDamage(err) || doveadm.HasExitCode(err, doveadm.ExitUnknownUser)
	if err == nil || isExplained {
		return err
	}
	return prependCause(a.pair.checkDisks(ctx, a.active, a.user), err)
}

// prependCause returns err with a cause in front of it, because "mailraft status" shows only the beginning. The cause may be nil.
func prependCause(cause, err error) error {
	if cause == nil {
		return err
	}
	return fmt.Errorf("%w; %w", cause, err)
}

// checkDisks returns an error if a disk with the mailbox of a user, or with the files of the service, is full on either server.
func (p *Pair) checkDisks(ctx context.Context, active side, user string) error {
	for _, s := range []side{active.other(), active} {
		if err := p.checkDisksOf(ctx, s, active, user); err != nil {
			return err
		}
	}
	return nil
}

// noUser makes checkDisksOf look only at the disk with the files of the service.
const noUser = ""

// checkDisksOf returns an error if such a disk of one server is full.
func (p *Pair) checkDisksOf(ctx context.Context, s, active side, user string) error {
	role := s.nameRole(active)

	// A server that does not answer has no known full disk.
	disks, _ := mailbox.Client{Server: p.reach(s), User: user}.ListDisks(ctx)
	for _, d := range disks {
		var remedy string
		switch {
		case d.Inodes > 0 && d.FreeInodes < freeInodesMin:
			remedy = "free inodes"
		case d.FreeBytes < freeBytesMin:
			remedy = "free space"
		default:
			continue
		}
		return fmt.Errorf("the disk %s of the %s server %s is full; %s there, and the copying resumes", d.MountPoint, role, d.Host, remedy)
	}
	return nil
}
