package replication

import (
	"context"
	"errors"
	"maps"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// A first copy is the push to a passive mailbox that has no recorded status, because it is new or was archived. That mailbox need
// not be empty: it can be a replica from rsync or from Dovecot's replicator, or have the part that an interrupted run has copied.

// A first copy that lacks more bytes or messages than this is large.
const bulkBytes, bulkMessages = 100 << 20, 5000

// errPostponed ends a job that has found a large first copy, so that small mailboxes get its place. It is no failure.
var errPostponed = errors.New("initial sync is queued behind other large mailboxes")

func (j *job) isFirstCopy() bool { return j.last.Folders[j.passive] == nil }

// measureFirstCopy sets the meter, and returns errPostponed if the copy is too large for this job.
func (j *job) measureFirstCopy(ctx context.Context, f folders) error {
	var sizes [2]int64
	for _, s := range BothSides {
		if f[s].countMessages() == 0 {
			continue
		}
		sizes[s], _ = j.on(s).MeasureSize(ctx, j.Patterns...) // best effort, because the copy itself reports a bad file
	}

	j.last.setSeedSize(sizes[j.active])
	j.meter.Size.Store(sizes[j.active])
	j.meter.Copied.Store(sizes[j.passive])

	lacksMany := f[j.active].countMessages()-f[j.passive].countMessages() > bulkMessages
	isLarge := lacksMany || sizes[j.active]-sizes[j.passive] > bulkBytes
	if isLarge && j.MayPostpone {
		return errPostponed
	}
	return nil
}

// adoptReplica brings a passive mailbox up to date that the site has copied before the installation, and returns the status afterwards.
// Mail that the user has deleted since has left no tombstone, and would pass for lost. Dovecot still knows of these deletions from
// its indexes, so one run without our rules closes the gap. That run keeps the mail that only the replica has ever had.
func (j *job) adoptReplica(ctx context.Context, f folders) (folders, error) {
	// Such a run would hide a real loss. So it must come before the rules have ever judged the mailbox, and before any failover.
	if j.last.IsAdopted || j.activation > 1 {
		return f, nil
	}

	isReplica, err := j.isReplica(ctx, f)
	if err == nil && isReplica {
		f, err = j.updateReplica(ctx, f)
	}
	if err != nil {
		return f, err
	}

	j.last.endAdoption()
	return f, j.save()
}

// isReplica reports whether the passive mailbox is an unused copy from before our setup. A missing checkpoint is no proof, because
// it may be lost. But a later copy has Expunged, and needs no adoption, because deletions have left tombstones since.
func (j *job) isReplica(ctx context.Context, f folders) (bool, error) {
	isCopy := f[j.passive].countMessages() > 0 && f[j.passive]["INBOX"].GUID == f[j.active]["INBOX"].GUID
	predatesSetup := j.last.IsAdopting || f[j.passive].findExpunged().GUID == ""
	if !isCopy || !predatesSetup {
		return false, nil
	}

	m, err := j.readMarker(ctx, j.passive)
	return !m.exists, errors.Join(err, j.confirmRoles(ctx))
}

// updateReplica does the run of adoptReplica, and returns the status afterwards.
func (j *job) updateReplica(ctx context.Context, f folders) (folders, error) {
	if err := j.measureFirstCopy(ctx, f); err != nil {
		return f, err
	}
	j.last.beginAdoption()
	if err := j.save(); err != nil {
		return f, err
	}

	// If the user has deleted a folder and created it again, the run would mix both, and give the old UIDVALIDITY to the new one.
	replaced := f
	replaced[j.passive] = maps.Clone(f[j.passive])
	maps.DeleteFunc(replaced[j.passive], func(name string, old folder) bool { return f[j.active][name].UIDValidity <= old.UIDValidity })
	if err := j.deleteStaleFolders(ctx, replaced); err != nil {
		return f, err
	}

	if _, err := j.runSync(ctx, j.active, mailbox.Run{IsOneWay: true, ComparesAll: true}); err != nil {
		return f, err
	}
	return j.readAllFolders(ctx)
}

// resumeFirstCopy resets the passive folders that no push can complete, and returns the status afterwards. It takes their gaps out
// of found, so that the mailbox is not archived.
//
// doveadm stores all copies of one message at once. So an interrupted run can leave a gap in the UIDs, as can an rsync of a mailbox
// that is in use. The mail of such a folder goes to RemovedFolder, from which the next push takes it without using the network.
func (j *job) resumeFirstCopy(ctx context.Context, f folders, found *findings) (folders, error) {
	// The passive mailbox may have mail or changes that the active one lacks. The rules for damage decide then.
	hasOwnMail := found.isDamaged(j.active) || len(found.own) > 0 || j.last.NeedsMerge
	if hasOwnMail || !j.isFirstCopy() || j.last.Phase != replicating {
		return f, nil
	}

	gapped, err := j.findGapped(ctx, f)
	if err != nil || len(gapped) == 0 {
		return f, err
	}
	if m, err := j.readMarker(ctx, j.passive); err != nil || m.exists {
		return f, err
	}

	for _, copied := range gapped {
		if err := j.resetFolder(ctx, copied); err != nil {
			return f, err
		}
		found.lost[j.passive] = found.lost[j.passive].without(func(m message) bool { return m.FolderGUID == copied.GUID })
	}
	return j.readAllFolders(ctx)
}

// findGapped returns the passive folders that have passed the UID of a message that they lack, or have overtaken their source.
func (j *job) findGapped(ctx context.Context, f folders) (gapped []folder, err error) {
	sources := f[j.active].byGUID()
	for _, name := range f[j.passive].listNames() {
		copied := f[j.passive][name]
		source, exists := sources[copied.GUID]
		isComplete := copied.UIDNext == source.UIDNext && copied.Messages == source.Messages
		if !exists || isComplete || copied.UIDNext == 1 {
			continue
		}

		onPassive, passiveErr := j.fetchFolders(ctx, []Side{j.passive}, placeFields, copied.Name)
		onActive, activeErr := j.fetchFolders(ctx, []Side{j.active}, placeFields, source.Name)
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
func (j *job) resetFolder(ctx context.Context, f folder) error {
	stored, storedErr := j.fetchFolders(ctx, []Side{j.passive}, placeFields, f.Name)
	removed, removedErr := j.fetchFolders(ctx, []Side{j.passive}, placeFields, removedPattern)
	if err := errors.Join(storedErr, removedErr, j.confirmRoles(ctx)); err != nil {
		return err
	}
	j.Logger.Info("resuming initial sync of a partially copied folder", "mailbox", j.user, "folder", f.Name)

	// Repeated resets must not fill the disk, so the tombstones of the last one go first.
	isStored := map[string]bool{} // by GUID
	for _, m := range stored {
		isStored[m.GUID] = true
	}
	if err := j.destroy(ctx, removed.with(func(m message) bool { return isStored[m.GUID] })); err != nil {
		return err
	}
	for _, q := range buildQueries(stored) {
		if err := j.on(j.passive).Expunge(ctx, q.Query); err != nil {
			return err
		}
	}

	// The inbox of a Maildir cannot be deleted.
	err := j.confirmRoles(ctx)
	switch {
	case err != nil:
	case f.Name == "INBOX" && !strings.HasSuffix(j.Format, "dbox"):
		err = j.on(j.passive).ResetInbox(ctx)
	default:
		err = j.forgetFolder(ctx, f.Name)
	}
	if err != nil || j.Format == "maildir" {
		return err
	}
	return j.on(j.passive).Purge(ctx)
}
