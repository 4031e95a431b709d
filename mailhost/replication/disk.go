package replication

import (
	"context"
	"fmt"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// On a full disk, Dovecot reports an internal error, a quota, or a broken connection, and does not name the server. So
// the service looks at the disks of both servers after a failure.

// A disk counts as full below these limits. It is rarely at zero, because Dovecot removes a message that it could not finish.
const (
	freeBytesMin  = 64 << 20
	freeInodesMin = 100
)

// nameFullDisk puts a full disk of the mailbox in front of the error of a job, because "mailraft status" shows only the beginning.
func (a *account) nameFullDisk(ctx context.Context, err error) error {
	isExplained := isAboutDamage(err) || doveadm.HasExitCode(err, doveadm.ExitUnknownUser)
	if err == nil || isExplained {
		return err
	}

	for _, s := range []Side{a.passive, a.active} {
		if full := checkDisks(ctx, a.on(s), s.NameRole(a.active)); full != nil {
			return fmt.Errorf("%w; %w", full, err)
		}
	}
	return err
}

// NameFullDisk puts a full disk with the files of the service in front of the error of a server, whose role is "active" or "passive".
func NameFullDisk(ctx context.Context, server mailbox.Server, role string, err error) error {
	if full := checkDisks(ctx, mailbox.Client{Server: server}, role); full != nil {
		return fmt.Errorf("%w; %w", full, err)
	}
	return err
}

// checkDisks returns an error if a disk with the files of the service is full, or one with the mailbox if the client has a user.
func checkDisks(ctx context.Context, c mailbox.Client, role string) error {
	disks, _ := c.ListDisks(ctx) // a server that does not answer has no known full disk
	for _, d := range disks {
		var remedy string
		switch {
		case d.Inodes > 0 && d.FreeInodes < freeInodesMin:
			remedy = "free up inodes"
		case d.FreeBytes < freeBytesMin:
			remedy = "free up space"
		default:
			continue
		}
		return fmt.Errorf("disk %s on the %s server %s is full; %s to resume replication", d.MountPoint, role, d.Host, remedy)
	}
	return nil
}
