package replication

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file reseeds individual folders. We delete the passive copy of a folder,
// so that the next push recreates it from its source, the folder with the same
// GUID on the active server. This repairs two problems that a push can't:
//
//   - If doveadm misses a deletion on the active server, it treats the passive
//     copy of the message as new mail and gives it a new UID. The passive
//     folder's UIDNEXT has then overtaken that of its source, which will assign
//     the same UID to a different message.
//   - Something, usually a cron job, has changed the folder on the passive
//     server. A push can't bring back an expunged UID.
//
// Either problem ends the job's current attempt with errDiffers, so that it
// pushes again. If attempts keep ending that way, for example because a folder
// can't be reseeded, the job falls back to reseeding the whole mailbox.
//
// Until the next push is verified, the passive server keeps all of the folder's
// mail in a temporary spare folder. That way, the server still has the mail
// that we told the cluster it had, in case there's a failover. And if any of
// that mail exists only on the passive server, the next check for lost mail
// (damage.go) will still find it.

const sparePrefix = "Mailraft-spare-"

// reseedOvertaking reseeds any passive folders whose UIDNEXT is ahead of their
// source's. If there are any, it returns errDiffers, joined with any failures.
// f holds each server's folders after a push.
//
// It ignores Expunged (see reseedFolder), and does nothing if the passive
// mailbox has been used. Returning nil doesn't mean that the folders match,
// which verifyPush checks next.
func (j *job) reseedOvertaking(ctx context.Context, f statusBySide) error {
	sources := f[j.active].byGUID()
	var overtaking []folder
	for _, name := range f[j.passive].names() {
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

// reseedDiverged reseeds diverged, the passive folders whose messages still
// differ after a push. The caller adds errDiffers to the result.
//
// It does nothing on the job's first attempt, because only a retry is sure to
// have checked every message for damage and done a full push. It also does
// nothing if Expunged is one of the folders, since only a reseed of the whole
// mailbox can repair that one.
func (j *job) reseedDiverged(ctx context.Context, diverged status) error {
	if !j.isRetry || len(diverged) == 0 || diverged.expunged().GUID != "" {
		return nil
	}
	if isUsed, err := j.isPassiveUsed(ctx); err != nil || isUsed {
		return err
	}

	names := diverged.names()
	j.Logger.Info("folders have diverged on the passive server; "+cronHint, "mailbox", j.user, "folders", names)
	for _, name := range names {
		if err := j.reseedFolder(ctx, diverged[name]); err != nil {
			return err
		}
	}
	return nil
}

// isPassiveUsed reports whether the passive mailbox may contain a user's
// changes. If so, reseeding could discard them, so we leave the mailbox for a
// later attempt to merge. NeedsMerge remembers a use after we've removed its
// marker.
func (j *job) isPassiveUsed(ctx context.Context) (bool, error) {
	if j.checkpoint.NeedsMerge {
		return true, nil
	}
	m, err := j.readMarker(ctx, j.passive)
	return m.exists, err
}

// reseedFolder copies the mail in passive folder f to a new spare folder, even
// if that exceeds the user's quota, then deletes f.
//
// f must not be Expunged, or the spare folder would expose deleted mail. That
// folder can only be reseeded with the whole mailbox.
func (j *job) reseedFolder(ctx context.Context, f folder) error {
	if err := j.confirmRolesUnchanged(ctx); err != nil {
		return err
	}
	if err := j.checkInheritedACL(ctx, f.Name); err != nil {
		return err
	}
	j.Logger.Info("reseeding folder on the passive server", "mailbox", j.user, "folder", f.Name)

	// transfer creates the folder.
	spare := j.Prefix + sparePrefix + rand.Text()[:8]
	all := query{Query: mailbox.InFolder(f.Name, f.GUID).All(), side: j.passive}
	if err := j.transfer(ctx, byCopyAboveQuota, spare, all); err != nil {
		return err
	}

	// Drop the folder from the checkpoint before deleting it, or the next job
	// would think that the passive server has lost mail.
	j.checkpoint.dropFolder(j.passive, f.GUID)
	if err := errors.Join(j.save(), j.confirmRolesUnchanged(ctx)); err != nil {
		return err
	}
	if err := j.resetPassiveFolder(ctx, f.Name); err != nil || f.Name != "INBOX" {
		return err
	}

	// Dovecot recreates the inbox immediately, with a new GUID, so give it back
	// the old one. Otherwise, a merge after a failover would change the GUID of
	// the other server's inbox, which would look like damage.
	if err := j.confirmRolesUnchanged(ctx); err != nil {
		return err
	}
	return j.clientOn(j.passive).Update(ctx, f.Name, mailbox.Change{GUID: f.GUID, UIDValidity: f.UIDValidity})
}

// checkInheritedACL returns an error if recreating a passive folder could give
// other users access to it until the push ends (see acl.go). Reseeding the
// whole mailbox is safe, because dsync creates all folders before it copies any
// ACL.
func (a *mailAccess) checkInheritedACL(ctx context.Context, name string) error {
	if !a.replicatesACLs() {
		return nil
	}
	own, aclErr := a.clientOn(a.passive).ReadACL(ctx, name)
	all, err := a.readStatus(ctx, a.passive, a.FolderPatterns...)
	if err := errors.Join(aclErr, err); err != nil {
		return err
	}

	for _, parent := range all.names() {
		if !mayInheritFrom(name, parent) {
			continue
		}
		inherited, err := a.clientOn(a.passive).ReadACL(ctx, parent)
		if err != nil {
			return err
		}
		for id, rights := range inherited {
			if ownRights, exists := own[id]; !exists || ownRights != rights {
				return fmt.Errorf("cannot reseed %s alone, because it could inherit the ACL of %s", name, parent)
			}
		}
	}
	return nil
}

// mayInheritFrom reports whether the named folder could inherit the ACL of
// parent. We don't know the hierarchy separator, so we assume that it can be
// anything but a letter, a digit or a space. A folder also matches itself,
// which is harmless.
func mayInheritFrom(name, parent string) bool {
	rest, hasPrefix := strings.CutPrefix(name, parent)
	next, _ := utf8.DecodeRuneInString(rest)
	continuesName := unicode.IsLetter(next) || unicode.IsDigit(next) || next == ' '
	return parent == "INBOX" || hasPrefix && !continuesName
}

// resetPassiveFolder deletes a passive folder in such a way that the next push
// copies it from scratch.
func (a *mailAccess) resetPassiveFolder(ctx context.Context, name string) error {
	// Change the GUID first, because Dovecot remembers the GUIDs of deleted
	// folders. If we deleted the folder under its source's GUID, a push would
	// never copy the source again, and a merge would delete it.
	if err := a.clientOn(a.passive).Update(ctx, name, mailbox.Change{GUID: newGUID()}); err != nil {
		return err
	}
	if name != "INBOX" || strings.HasSuffix(a.Format, "dbox") {
		return a.clientOn(a.passive).Delete(ctx, name)
	}

	// Unlike the inbox of an sdbox or mdbox, a Maildir's can't be deleted, so
	// empty it and discard its UIDs. Emptying a large inbox takes a while, so
	// confirm in between that this server is still the passive one.
	err := a.clientOn(a.passive).Expunge(ctx, mailbox.InFolders(name).All())
	if err := errors.Join(err, a.confirmRolesUnchanged(ctx)); err != nil {
		return err
	}
	return a.clientOn(a.passive).ResetInbox(ctx)
}

func (a *mailAccess) isSpare(name string) bool { return strings.HasPrefix(name, a.Prefix+sparePrefix) }

// deleteSpareFolders deletes the spare folders after a verified push, which
// moves their mail to RemovedFolder. It also removes them from f, the status
// after that push.
//
// A spare folder that exists on both servers is kept. That happens if a
// failover interrupted the reseed, after which the user could see the folder
// and it was replicated like any other.
func (j *job) deleteSpareFolders(ctx context.Context, f statusBySide) error {
	sources := f[j.active].byGUID()
	for _, name := range f[j.passive].names() {
		if _, hasSource := sources[f[j.passive][name].GUID]; hasSource || !j.isSpare(name) {
			continue
		}

		if err := j.confirmRolesUnchanged(ctx); err != nil {
			return err
		}
		if err := j.clientOn(j.passive).Delete(ctx, name); err != nil {
			return err
		}
		delete(f[j.passive], name)
	}
	return nil
}
