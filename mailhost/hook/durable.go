package hook

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/userfiles"

	"golang.org/x/sys/unix"
)

// makeDurable ensures that the folders' UIDNEXT values survive any power failure
// that a marker written afterwards does.
//
// If it can't sync the individual files, it syncs all file systems. Failing would
// cause another bump, and a persistent error would use up UIDs at every login.
// It only returns an error if it runs out of time, because a global sync would
// then add to the load, and be unlikely to finish.
func (a *account) makeDurable(ctx context.Context, folders []mailbox.Folder) error {
	if len(folders) == 0 {
		return nil
	}

	// A bump that has timed out still saves its progress, so allow some of
	// withHardTimeout's grace period.
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(time.Until(deadline), 0)+3*time.Second)
	defer cancel()

	err := a.syncCounters(ctx, folders)
	if err == nil || ctx.Err() != nil {
		return err
	}

	logError(fmt.Errorf("syncing all disks, because the UID bump for %s could not be synced separately: %w", a.user, err))
	unix.Sync()
	return nil
}

// syncCounters fsyncs whatever Dovecot hasn't. It detects the mailbox format
// from the files, because the userdb can override it. folders must not be empty.
func (a *account) syncCounters(ctx context.Context, folders []mailbox.Folder) error {
	var isMaildir, isOnHomeDisk bool
	control, err := a.client().LookupPath(ctx, mailbox.ControlPath, folders[0].Name)
	err = a.asOwnerIfOK(err, func() error {
		isMaildir, isOnHomeDisk = userfiles.HasUIDList(control), userfiles.IsSameFileSystem(control, a.home)
		return nil
	})

	switch {
	case err != nil:
		return err
	case !isMaildir:
		return a.syncDbox(ctx, folders)
	case isOnHomeDisk:
		// Dovecot has synced each new UID list and renamed it into place. A
		// journaling file system commits that no later than the marker's rename.
		return nil
	}
	return a.visitDirs(ctx, mailbox.ControlPath, folders, func(_, dir string) error { return userfiles.Sync(dir) })
}

// syncDbox syncs the folders' index logs, to which Dovecot has appended the bump.
//
// That isn't enough on ext4, where a power failure can leave zeros at the end of
// a log that has grown since. Dovecot then discards the whole log, and falls
// back to dovecot.index, so we have it rewrite that file too. A folder that
// doesn't have one yet is safe, because it would get a new UIDVALIDITY.
func (a *account) syncDbox(ctx context.Context, folders []mailbox.Folder) error {
	var indexed []string
	err := a.visitDirs(ctx, mailbox.IndexPath, folders, func(name, dir string) error {
		if userfiles.HasMainIndex(dir) {
			indexed = append(indexed, name)
		}
		return userfiles.SyncIndexLog(dir)
	})
	if len(indexed) == 0 {
		return err
	}

	// Reading the status applies the log, unless the list index can answer, as it
	// can once anyone else has read it. Only a doveadm process honors overrides.
	rewrite := []string{"mailbox_list_index=no", "mail_index_rewrite_max_log_bytes=1", "mail_fsync=always"}
	server := a.server
	server.Overrides = slices.Concat(server.Overrides, rewrite)
	_, rewriteErr := mailbox.Client{Server: server.Execute, User: a.user}.Status(ctx, indexed...)
	if ctx.Err() != nil {
		return errors.Join(err, rewriteErr)
	}
	logError(rewriteErr) // a global sync wouldn't help
	return err
}

// visitDirs looks up one directory of each folder, and then calls visit for
// each with the owner's privileges.
func (a *account) visitDirs(ctx context.Context, kind mailbox.PathKind, all []mailbox.Folder, visit func(name, dir string) error) error {
	dirs := make([]string, len(all))
	for i, f := range all {
		var err error
		if dirs[i], err = a.client().LookupPath(ctx, kind, f.Name); err != nil {
			return err
		}
	}

	return a.owner.impersonate(func() (err error) {
		for i, f := range all {
			err = errors.Join(err, visit(f.Name, dirs[i]))
		}
		return err
	})
}
