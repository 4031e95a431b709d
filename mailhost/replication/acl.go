package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// Dovecot gives a new folder a copy of its parent's ACL (or the inbox's, with
// acl_defaults_from_inbox), even if "doveadm sync" creates it. The sync doesn't
// remove those entries, so a private subfolder of a shared folder would become
// shared on the other server. This file corrects that after a push or merge.
//
// Expunged is skipped, because each server's hook maintains its ACL.

// replicatesACLs reports whether doveadm handles ACLs, and whether they can
// give other users access to a folder.
func (a *mailAccess) replicatesACLs() bool { return a.MayShare && a.HasACLPlugin }

// alignACLs copies the active server's ACLs to the passive folders that are new
// since the checkpoint, or to all folders if this job has scanned the mailbox.
// It takes the folder status after a push, and returns it updated.
func (j *job) alignACLs(ctx context.Context, f statusBySide) (statusBySide, error) {
	if !j.replicatesACLs() {
		return f, nil
	}

	hasScanned := j.checkpoint.ScannedAt.Equal(j.Began)
	recorded, sources := j.checkpoint.Folders[j.passive].byGUID(), f[j.active].byGUID()
	hasChanged := false
	for _, name := range f[j.passive].names() {
		source, exists := sources[f[j.passive][name].GUID]
		_, isOld := recorded[source.GUID]
		if !exists || source.IsExpunged || isOld && !hasScanned {
			continue
		}

		wasDifferent, err := j.copyACL(ctx, source.Name, name)
		if err != nil {
			return f, fmt.Errorf("cannot replicate the ACL of folder %s: %w", name, err)
		}
		hasChanged = hasChanged || wasDifferent
	}

	if !hasChanged {
		return f, nil
	}
	return j.readFolders(ctx) // changing an ACL raises HighestModSeq
}

// alignACLsAfterFailure calls alignACLs after a failed push, which may already
// have created folders. It ignores errors, since the next push tries again.
func (j *job) alignACLsAfterFailure(ctx context.Context) {
	if !j.replicatesACLs() {
		return
	}
	if f, err := j.readFolders(ctx); err == nil {
		_, _ = j.alignACLs(ctx, f)
	}
}

// copyACL gives the passive folder target the ACL of the active folder source,
// and reports whether they differed. It compares them again after each change,
// because a sync would prefer our change to one that the user made just before.
func (j *job) copyACL(ctx context.Context, source, target string) (wasDifferent bool, err error) {
	for attempt := range syncAttempts {
		wanted, activeErr := j.clientOn(j.active).ReadACL(ctx, source)
		found, passiveErr := j.clientOn(j.passive).ReadACL(ctx, target)
		if err := errors.Join(activeErr, passiveErr); err != nil || maps.Equal(found, wanted) {
			return attempt > 0, err
		}

		if err := j.confirmRolesUnchanged(ctx); err != nil {
			return true, err
		}
		j.Logger.Info("correcting ACL on the passive server", "mailbox", j.user, "folder", target, "old", found, "new", wanted)
		if err := j.clientOn(j.passive).ChangeACL(ctx, target, found, wanted); err != nil {
			return true, err
		}
	}
	return true, errors.New(`it still differs; compare "doveadm acl get" on both servers`)
}

// keepingACLs calls sync, which runs a two-way sync, then takes back any access
// that folders created since the checkpoint have gained. Such a sync also
// copies inherited entries back to the original folder, so we read its ACL
// beforehand and correct both servers. f is the folder status before the sync.
func (j *job) keepingACLs(ctx context.Context, f statusBySide, sync func(context.Context) error) error {
	if !j.replicatesACLs() {
		return sync(ctx)
	}

	// If both servers have a new folder, the later one in this list has the
	// original. An interrupted push may have left its copy uncorrected.
	sides := []Side{j.passive, j.active}
	if j.checkpoint.UnfinishedPush.isTo(j.active) {
		sides = []Side{j.active, j.passive}
	}

	originals := map[string]mailbox.ACL{} // by folder GUID
	for _, s := range sides {
		recorded := j.checkpoint.Folders[s].byGUID()
		for _, name := range f[s].names() {
			one := f[s][name]
			if _, isOld := recorded[one.GUID]; isOld || one.IsExpunged {
				continue
			}
			acl, err := j.clientOn(s).ReadACL(ctx, name)
			if err != nil {
				return err
			}
			originals[one.GUID] = acl
		}
	}

	syncErr := sync(ctx)
	f, err := j.readFolders(ctx)
	for _, s := range BothSides {
		for _, name := range f[s].names() {
			if original, isNew := originals[f[s][name].GUID]; isNew {
				err = errors.Join(err, j.restrictACL(ctx, s, name, original))
			}
		}
	}
	return errors.Join(syncErr, err)
}

// restrictACL resets a folder's ACL on side s to original, except that it
// doesn't bring back entries that have been removed.
func (a *mailAccess) restrictACL(ctx context.Context, s Side, name string, original mailbox.ACL) error {
	found, err := a.clientOn(s).ReadACL(ctx, name)
	if err != nil {
		return err
	}

	wanted := maps.Clone(original)
	maps.DeleteFunc(wanted, func(id, _ string) bool { _, exists := found[id]; return !exists })
	return a.clientOn(s).ChangeACL(ctx, name, found, wanted)
}
