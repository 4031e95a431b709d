package pair

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"strings"

	"mailraft/mailhost/mailbox"
)

// A push is "doveadm sync" from the active server to the passive one. The source of a passive folder is its original on the
// active server.
//
// doveadm takes a message for new mail of the passive server if it has missed the deletion on the active one, and gives the message
// a new UID. The passive folder has then overtaken its source, which will give that UID to another message. No push can undo that.
// So the service reseeds the folder: it deletes the passive folder, and the next push copies the source anew.
//
// Invariant: a spare folder on the passive server has all mail of the deleted one until that push was verified. So the last report
// stays true for a failover, and the rules for damage still see each message that only the passive server has.

// spareName begins the name of each spare folder.
const spareName = "Mailraft-spare-"

// reseedOvertaking reseeds the passive folders that have used more UIDs than their sources, and returns errDiffers if there are any.
// f is the status after a push.
func (a *account) reseedOvertaking(ctx context.Context, f folders) error {
	sources := f[a.active].byGUID()
	var overtaking []folder
	for _, name := range f[a.passive].listNames() {
		copied := f[a.passive][name]
		source, exists := sources[copied.GUID]
		hasOvertaken := exists && copied.UIDNext > source.UIDNext
		if hasOvertaken && a.canReseedFolder(copied) {
			overtaking = append(overtaking, copied)
		}
	}

	// A passive mailbox that was used has given out these UIDs itself, and needs a merge. A login or a delivery leaves a marker
	// file, and NeedsMerge remembers such a use after the service has removed the marker.
	if len(overtaking) == 0 || a.NeedsMerge {
		return nil
	}
	if m, err := a.readMarker(ctx, a.passive); err != nil || m.exists {
		return err
	}

	err := fmt.Errorf("%w: %s has used too many UIDs", errDiffers, overtaking[0].Name)
	for _, copied := range overtaking {
		err = errors.Join(err, a.reseedFolder(ctx, copied))
	}
	return err
}

// canReseedFolder reports whether a passive folder can be reseeded. A spare folder would show deleted mail, and the inbox of a Maildir
// cannot be deleted.
func (a *account) canReseedFolder(f folder) bool {
	isRoot := f.Name == "INBOX" && a.pair.Format == "maildir"
	return !f.IsExpunged && !isRoot
}

// reseedFolder copies the mail of a passive folder to a spare one, and deletes the folder.
func (a *account) reseedFolder(ctx context.Context, f folder) error {
	if err := a.confirmRoles(ctx); err != nil {
		return err
	}
	a.pair.Logger.Info("reseeding a folder of the passive server", "mailbox", a.user, "folder", f.Name)

	spare := a.pair.Prefix + spareName + rand.Text()[:8]
	all := query{Query: mailbox.InFolder(f.Name, f.GUID).All(), side: a.passive}
	if err := a.transfer(ctx, byCopyAboveQuota, spare, all); err != nil {
		return err
	}

	// The counters of the new folder can be lower than the recorded ones, which must not pass for damage. So drop the folder from
	// a.Folders, the recorded status. Without a.SyncState, the next push compares everything.
	a.Folders[a.passive] = maps.Clone(a.Folders[a.passive]) // the round reads the last checkpoint meanwhile
	maps.DeleteFunc(a.Folders[a.passive], func(_ string, recorded folder) bool { return recorded.GUID == f.GUID })
	a.SyncState = ""
	if err := errors.Join(a.save(), a.confirmRoles(ctx)); err != nil {
		return err
	}
	return a.forgetFolder(ctx, f.Name)
}

// forgetFolder deletes a passive folder, so that the next push copies its source anew.
func (a *account) forgetFolder(ctx context.Context, name string) error {
	// Dovecot remembers the GUID of a deleted folder. It would never copy the source again, and a merge would delete the source.
	if err := a.on(a.passive).Update(ctx, name, mailbox.Change{GUID: newGUID()}); err != nil {
		return err
	}
	return a.on(a.passive).Delete(ctx, name)
}

func (a *account) isSpare(name string) bool { return strings.HasPrefix(name, a.pair.Prefix+spareName) }

// deleteSpares deletes the spare folders after a push was verified, and removes them from f, the status after that push. Their mail
// goes to RemovedFolder. A spare folder that a failover has given to the user is on both servers, and stays.
func (a *account) deleteSpares(ctx context.Context, f folders) error {
	sources := f[a.active].byGUID()
	for _, name := range f[a.passive].listNames() {
		if _, hasSource := sources[f[a.passive][name].GUID]; hasSource || !a.isSpare(name) {
			continue
		}

		if err := a.confirmRoles(ctx); err != nil {
			return err
		}
		if err := a.on(a.passive).Delete(ctx, name); err != nil {
			return err
		}
		delete(f[a.passive], name)
	}
	return nil
}
