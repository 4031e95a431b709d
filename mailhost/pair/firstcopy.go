package pair

import (
	"context"
	"errors"
	"maps"
	"strings"

	"mailraft/mailhost/mailbox"
)

// A first copy is the push to a passive mailbox that has no recorded status, because it is new or was archived. That mailbox need
// not be empty: it can be a replica from rsync or from Dovecot's replicator, or have the part that an interrupted run has copied.

// A first copy that lacks more bytes or messages than this is large.
const bulkBytes, bulkMessages = 100 << 20, 5000

// errPostponed ends a job that has found a large first copy, so that small mailboxes get its place. It is no failure.
var errPostponed = errors.New("the mailbox waits for a place among the large copies")

func (a *account) isFirstCopy() bool { return a.Folders[a.passive] == nil }

// measureFirstCopy sets the meter, and returns errPostponed if the copy is too large for this job.
func (a *account) measureFirstCopy(ctx context.Context, f folders) error {
	var sizes [2]int64
	for _, s := range bothSides {
		if f[s].countMessages() == 0 {
			continue
		}
		sizes[s], _ = a.on(s).MeasureSize(ctx, a.pair.Patterns...) // best effort, because the copy itself reports a bad file
	}

	a.SeedSize = sizes[a.active]
	a.meter.size.Store(sizes[a.active])
	a.meter.copied.Store(sizes[a.passive])

	lacksMany := f[a.active].countMessages()-f[a.passive].countMessages() > bulkMessages
	isLarge := lacksMany || sizes[a.active]-sizes[a.passive] > bulkBytes
	if isLarge && a.mayPostpone {
		return errPostponed
	}
	return nil
}

// adoptReplica brings a passive mailbox up to date that the site has copied before the installation, and returns the status afterwards.
// Mail that the user has deleted since has left no tombstone, and would pass for lost. Dovecot still knows of these deletions from
// its indexes, so one run without our rules closes the gap. That run keeps the mail that only the replica has ever had.
func (a *account) adoptReplica(ctx context.Context, f folders) (folders, error) {
	// Such a run would hide a real loss. So it must come before the rules have ever judged the mailbox, and before any failover.
	if a.IsAdopted || a.round.activation > 1 {
		return f, nil
	}

	isReplica, err := a.isReplica(ctx, f)
	if err == nil && isReplica {
		f, err = a.updateReplica(ctx, f)
	}
	if err != nil {
		return f, err
	}

	a.IsAdopting, a.IsAdopted = false, true
	return f, a.save()
}

// isReplica reports whether the passive mailbox is an unused copy from before our setup. A missing checkpoint is no proof, because
// it may be lost. But a later copy has Expunged, and needs no adoption, because deletions have left tombstones since.
func (a *account) isReplica(ctx context.Context, f folders) (bool, error) {
	isCopy := f[a.passive].countMessages() > 0 && f[a.passive]["INBOX"].GUID == f[a.active]["INBOX"].GUID
	predatesSetup := a.IsAdopting || f[a.passive].findExpunged().GUID == ""
	if !isCopy || !predatesSetup {
		return false, nil
	}

	m, err := a.readMarker(ctx, a.passive)
	return !m.exists, errors.Join(err, a.confirmRoles(ctx))
}

// updateReplica does the run of adoptReplica, and returns the status afterwards.
func (a *account) updateReplica(ctx context.Context, f folders) (folders, error) {
	if err := a.measureFirstCopy(ctx, f); err != nil {
		return f, err
	}
	a.IsAdopting = true
	if err := a.save(); err != nil {
		return f, err
	}

	// If the user has deleted a folder and created it again, the run would mix both, and give the old UIDVALIDITY to the new one.
	replaced := f
	replaced[a.passive] = maps.Clone(f[a.passive])
	maps.DeleteFunc(replaced[a.passive], func(name string, old folder) bool { return f[a.active][name].UIDValidity <= old.UIDValidity })
	if err := a.deleteStaleFolders(ctx, replaced); err != nil {
		return f, err
	}

	if _, err := a.runSync(ctx, a.active, mailbox.Run{IsOneWay: true, ComparesAll: true}); err != nil {
		return f, err
	}
	return a.readAllFolders(ctx)
}

// resumeFirstCopy resets the passive folders that no push can complete, and returns the status afterwards. It takes their gaps out
// of found, so that the mailbox is not archived.
//
// doveadm stores all copies of one message at once. So an interrupted run can leave a gap in the UIDs, as can an rsync of a mailbox
// that is in use. The mail of such a folder goes to RemovedFolder, from which the next push takes it without using the network.
func (a *account) resumeFirstCopy(ctx context.Context, f folders, found *findings) (folders, error) {
	// The passive mailbox may have mail or changes that the active one lacks. The rules for damage decide then.
	hasOwnMail := found.isDamaged(a.active) || len(found.own) > 0 || a.NeedsMerge
	if hasOwnMail || !a.isFirstCopy() || a.Phase != replicating {
		return f, nil
	}

	gapped, err := a.findGapped(ctx, f)
	if err != nil || len(gapped) == 0 {
		return f, err
	}
	if m, err := a.readMarker(ctx, a.passive); err != nil || m.exists {
		return f, err
	}

	for _, copied := range gapped {
		if err := a.resetFolder(ctx, copied); err != nil {
			return f, err
		}
		found.lost[a.passive] = found.lost[a.passive].without(func(m message) bool { return m.FolderGUID == copied.GUID })
	}
	return a.readAllFolders(ctx)
}

// findGapped returns the passive folders that have passed the UID of a message that they lack, or have overtaken their source.
func (a *account) findGapped(ctx context.Context, f folders) (gapped []folder, err error) {
	sources := f[a.active].byGUID()
	for _, name := range f[a.passive].listNames() {
		copied := f[a.passive][name]
		source, exists := sources[copied.GUID]
		isComplete := copied.UIDNext == source.UIDNext && copied.Messages == source.Messages
		if !exists || isComplete || copied.UIDNext == 1 {
			continue
		}

		onPassive, passiveErr := a.fetchFolders(ctx, []side{a.passive}, placeFields, copied.Name)
		onActive, activeErr := a.fetchFolders(ctx, []side{a.active}, placeFields, source.Name)
		if err := errors.Join(passiveErr, activeErr); err != nil {
			return nil, err
		}

		isCopied := map[place]bool{}
		for _, m := range onPassive {
			isCopied[m.place()] = true
		}
		isSkipped := func(m message) bool { return m.isBefore(copied) && !isCopied[m.place()] }
		if onActive.has(isSkipped) || copied.UIDNext > source.UIDNext {
			gapped = append(gapped, copied)
		}
	}
	return gapped, nil
}

// resetFolder moves the mail of a passive folder to RemovedFolder, and makes Dovecot forget the UIDs of the folder.
func (a *account) resetFolder(ctx context.Context, f folder) error {
	stored, storedErr := a.fetchFolders(ctx, []side{a.passive}, placeFields, f.Name)
	removed, removedErr := a.fetchFolders(ctx, []side{a.passive}, placeFields, removedPattern)
	if err := errors.Join(storedErr, removedErr, a.confirmRoles(ctx)); err != nil {
		return err
	}
	a.pair.Logger.Info("resuming the first copy of a folder that has a gap", "mailbox", a.user, "folder", f.Name)

	// Repeated resets must not fill the disk, so the tombstones of the last one go first.
	isStored := map[string]bool{} // by GUID
	for _, m := range stored {
		isStored[m.GUID] = true
	}
	if err := a.destroy(ctx, removed.with(func(m message) bool { return isStored[m.GUID] })); err != nil {
		return err
	}
	for _, q := range buildQueries(stored) {
		if err := a.on(a.passive).Expunge(ctx, q.Query); err != nil {
			return err
		}
	}

	// The inbox of a Maildir cannot be deleted.
	err := a.confirmRoles(ctx)
	switch {
	case err != nil:
	case f.Name == "INBOX" && !strings.HasSuffix(a.pair.Format, "dbox"):
		err = a.on(a.passive).ResetInbox(ctx)
	default:
		err = a.forgetFolder(ctx, f.Name)
	}
	if err != nil || a.pair.Format == "maildir" {
		return err
	}
	return a.on(a.passive).Purge(ctx)
}
