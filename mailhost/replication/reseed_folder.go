package replication

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// A push is "doveadm sync" from the active server to the passive one. The source of a passive folder is its original on the
// active server.
//
// doveadm takes a message for new mail of the passive server if it has missed the deletion on the active one, and gives the message
// a new UID. The passive folder has then overtaken its source, which will give that UID to another message. No push can undo that.
// So the service reseeds the folder: it deletes the passive folder, and the next push copies the source anew.
//
// The same repair works for a folder that was changed on the passive server,
// usually by a cron job. A push can't restore an expunged UID there either.
//
// Invariant: a spare folder on the passive server has all mail of the deleted one until that push was verified. So the last report
// stays true for a failover, and the rules for damage still see each message that only the passive server has.

// spareName begins the name of each spare folder.
const spareName = "Mailraft-spare-"

// reseedOvertaking reseeds the passive folders that have used more UIDs than their sources, and returns errDiffers if there are any.
// f is the status after a push.
func (j *job) reseedOvertaking(ctx context.Context, f folders) error {
	sources := f[j.active].byGUID()
	var overtaking []folder
	for _, name := range f[j.passive].listNames() {
		copied := f[j.passive][name]
		source, exists := sources[copied.GUID]
		hasOvertaken := exists && copied.UIDNext > source.UIDNext
		if hasOvertaken && !copied.IsExpunged {
			overtaking = append(overtaking, copied)
		}
	}

	if len(overtaking) == 0 {
		return nil
	}
	if isUsed, err := j.isPassiveUsed(ctx); err != nil || isUsed {
		return err
	}

	err := fmt.Errorf("%w: %s has used too many UIDs", errDiffers, overtaking[0].Name)
	for _, copied := range overtaking {
		err = errors.Join(err, j.reseedFolder(ctx, copied))
	}
	return err
}

// reseedDiverged reseeds the passive folders whose messages still differ after a
// push. It waits for a retry, which has just checked every message for damage and
// pushed everything. If Expunged differs too, the whole mailbox must be reseeded.
func (j *job) reseedDiverged(ctx context.Context, diverged status) error {
	if !j.isRetry || len(diverged) == 0 || diverged.findExpunged().GUID != "" {
		return nil
	}
	if isUsed, err := j.isPassiveUsed(ctx); err != nil || isUsed {
		return err
	}

	names := diverged.listNames()
	j.Logger.Info("folders have diverged on the passive server; "+cronHint, "mailbox", j.user, "folders", names)
	for _, name := range names {
		if err := j.reseedFolder(ctx, diverged[name]); err != nil {
			return err
		}
	}
	return nil
}

// isPassiveUsed reports whether the passive mailbox may have a user's changes, which need a merge rather than a reseed. A login or a
// delivery leaves a marker file, and NeedsMerge remembers such a use after the service has removed the marker.
func (j *job) isPassiveUsed(ctx context.Context) (bool, error) {
	if j.last.NeedsMerge {
		return true, nil
	}
	m, err := j.readMarker(ctx, j.passive)
	return m.exists, err
}

// reseedFolder copies the mail of a passive folder to a spare one, and deletes the folder.
// f must not be Expunged, because the spare folder would show deleted mail.
func (j *job) reseedFolder(ctx context.Context, f folder) error {
	if err := j.confirmRoles(ctx); err != nil {
		return err
	}
	if err := j.checkInheritedACL(ctx, f.Name); err != nil {
		return err
	}
	j.Logger.Info("reseeding folder on the passive server", "mailbox", j.user, "folder", f.Name)

	spare := j.Prefix + spareName + rand.Text()[:8]
	all := query{Query: mailbox.InFolder(f.Name, f.GUID).All(), side: j.passive}
	if err := j.transfer(ctx, byCopyAboveQuota, spare, all); err != nil {
		return err
	}

	j.last.forgetFolder(j.passive, f.GUID)
	if err := errors.Join(j.save(), j.confirmRoles(ctx)); err != nil {
		return err
	}
	if err := j.forgetFolder(ctx, f.Name); err != nil || f.Name != "INBOX" {
		return err
	}

	// Dovecot recreates the inbox at once. If it had a different GUID after a
	// failover, the merge would replace the original's, which looks like damage.
	if err := j.confirmRoles(ctx); err != nil {
		return err
	}
	return j.on(j.passive).Update(ctx, f.Name, mailbox.Change{GUID: f.GUID, UIDValidity: f.UIDValidity})
}

// checkInheritedACL returns an error if recreating a passive folder could give
// other users access to it. Dovecot copies the parent's ACL to a new folder (or
// the inbox's, with acl_defaults_from_inbox), and a push never removes those
// entries. Reseeding the whole mailbox is safe, because dsync creates all folders
// before it copies any ACL.
func (a *account) checkInheritedACL(ctx context.Context, name string) error {
	if !a.HasShared {
		return nil
	}
	own, aclErr := a.on(a.passive).ReadACL(ctx, name)
	all, err := a.readStatus(ctx, a.passive, a.Patterns...)
	if err := errors.Join(aclErr, err); err != nil {
		return err
	}

	for _, parent := range all.listNames() {
		if parent != "INBOX" && !strings.HasPrefix(name, parent) {
			continue
		}
		inherited, err := a.on(a.passive).ReadACL(ctx, parent)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(inherited, func(entry string) bool { return !slices.Contains(own, entry) }) {
			return fmt.Errorf("cannot reseed %s alone, because it could inherit the ACL of %s", name, parent)
		}
	}
	return nil
}

// forgetFolder deletes a passive folder, so that the next push copies its source anew.
func (a *account) forgetFolder(ctx context.Context, name string) error {
	// Dovecot remembers the GUID of a deleted folder. It would never copy the source again, and a merge would delete the source.
	if err := a.on(a.passive).Update(ctx, name, mailbox.Change{GUID: newGUID()}); err != nil {
		return err
	}
	if name != "INBOX" || strings.HasSuffix(a.Format, "dbox") {
		return a.on(a.passive).Delete(ctx, name)
	}

	// A Maildir's inbox can't be deleted, so empty it and discard its UIDs. Check
	// the roles in between, because emptying a large inbox takes a while.
	err := a.on(a.passive).Expunge(ctx, mailbox.InFolders(name).All())
	if err := errors.Join(err, a.confirmRoles(ctx)); err != nil {
		return err
	}
	return a.on(a.passive).ResetInbox(ctx)
}

func (a *account) isSpare(name string) bool { return strings.HasPrefix(name, a.Prefix+spareName) }

// deleteSpares deletes the spare folders after a push was verified, and removes them from f, the status after that push. Their mail
// goes to RemovedFolder. A spare folder that a failover has given to the user is on both servers, and stays.
func (j *job) deleteSpares(ctx context.Context, f folders) error {
	sources := f[j.active].byGUID()
	for _, name := range f[j.passive].listNames() {
		if _, hasSource := sources[f[j.passive][name].GUID]; hasSource || !j.isSpare(name) {
			continue
		}

		if err := j.confirmRoles(ctx); err != nil {
			return err
		}
		if err := j.on(j.passive).Delete(ctx, name); err != nil {
			return err
		}
		delete(f[j.passive], name)
	}
	return nil
}
