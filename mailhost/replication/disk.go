package replication

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/userfiles"
)

// When a disk is full, Dovecot reports an internal error, a quota error or a
// broken connection, without saying which server is affected. To give a useful
// message, we check both servers' disks after a failure.

// A disk is considered full below these thresholds. Free space rarely reaches
// zero, because Dovecot removes partially written messages.
const (
	minFreeBytes  = 64 << 20
	minFreeInodes = 100
)

// explainFullDisk adds a full-disk message to a job's error if that is a likely
// cause. The message goes first, because "mailraft status" truncates long
// errors.
func (a *mailAccess) explainFullDisk(ctx context.Context, err error) error {
	isExplained := isSuspendedOrReseeding(err) || doveadm.HasExitCode(err, doveadm.ExitUnknownUser)
	// A postponed job hasn't failed, and classify wouldn't recognize
	// errPostponed if we wrapped it.
	if err == nil || err == errPostponed || isExplained {
		return err
	}

	if s, full := a.findFullDisk(ctx); full != nil {
		return fmt.Errorf("%w%s; %w", full, a.describeKeptMail(ctx, s), err)
	}
	return err
}

// findFullDisk returns a server with a full disk and an error that describes
// it, or a nil error if there is none.
func (a *mailAccess) findFullDisk(ctx context.Context) (s Side, full error) {
	for _, s = range []Side{a.passive, a.active} {
		if full = checkDisks(ctx, a.clientOn(s), s.RoleName(a.active)); full != nil {
			break
		}
	}
	return s, full
}

// describeKeptMail returns a remark about the size of the user's hidden mail on
// server s, which we never delete to free space. It's empty if there is none.
func (a *mailAccess) describeKeptMail(ctx context.Context, s Side) string {
	hidden, _ := a.fetchFolders(ctx, []Side{s}, sizedFields, dovecot.RemovedPrefix+"*") // best effort
	if len(hidden) == 0 {
		return ""
	}

	var quarantined, other number
	for _, m := range hidden {
		if strings.HasPrefix(m.Folder, quarantinePrefix) {
			quarantined += m.Size
		} else {
			other += m.Size
		}
	}
	return fmt.Sprintf(" (this mailbox keeps %.1f MB in quarantine and %.1f MB awaiting audit or expiry)",
		float64(quarantined)/1e6, float64(other)/1e6)
}

// checkRoomToHold returns an error if holding the passive server's mail (see
// guard.go) and then reseeding it could fill a disk, which would stop everyone's
// replication. It returns nil if it can't tell.
func (a *mailAccess) checkRoomToHold(ctx context.Context) error {
	return a.checkRoomToCopy(ctx, "two more copies of the mailbox", func() number {
		size, _ := a.clientOn(a.passive).MeasureSize(ctx, a.FolderPatterns...) // best effort
		return 2 * number(size)
	})
}

// checkRoomToCopy returns an error if copying mail within the passive mailbox
// could fill a disk. what describes the copies, and measure returns their size
// in bytes. It returns nil if it can't tell.
func (a *mailAccess) checkRoomToCopy(ctx context.Context, what string, measure func() number) error {
	disks, _ := a.clientOn(a.passive).MeasureDisks(ctx) // best effort
	if len(disks) < 2 {
		return nil
	}
	disks = disks[1:] // the first one holds mailraft's state

	isOtherDisk := func(d userfiles.Disk) bool { return d.MountPoint != disks[0].MountPoint }
	if a.Format == "maildir" && !slices.ContainsFunc(disks, isOtherDisk) { // the copies are hard links
		return nil
	}

	size := measure()
	for _, d := range disks {
		if d.FreeBytes < uint64(size)+minFreeBytes {
			return fmt.Errorf("disk %s on %s has no room for %s", d.MountPoint, d.Host, what)
		}
	}
	return nil
}

// ExplainFullDisk prefixes err with a full-disk message if the disk that holds
// mailraft's state on server is full. Otherwise it returns err unchanged. role
// is "active" or "passive", and is used in the message.
func ExplainFullDisk(ctx context.Context, server mailbox.Server, role string, err error) error {
	if full := checkDisks(ctx, mailbox.Client{Server: server}, role); full != nil {
		return fmt.Errorf("%w; %w", full, err)
	}
	return err
}

// checkDisks returns an error if the disk that holds mailraft's state is full.
// If c has a user, it also checks that user's disks.
func checkDisks(ctx context.Context, c mailbox.Client, role string) error {
	disks, _ := c.MeasureDisks(ctx) // best effort; the server may be unreachable
	for _, d := range disks {
		var hint string
		switch {
		case d.Inodes > 0 && d.FreeInodes < minFreeInodes:
			hint = "free up inodes"
		case d.FreeBytes < minFreeBytes:
			hint = "free up space"
		default:
			continue
		}
		return fmt.Errorf("disk %s on the %s server %s is full; %s to resume replication", d.MountPoint, role, d.Host, hint)
	}
	return nil
}
