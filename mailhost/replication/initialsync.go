package replication

import (
	"context"
	"errors"
	"maps"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// An initial sync is a push to a passive mailbox that has no status in the
// checkpoint, because it's new or was archived. That mailbox isn't necessarily
// empty, so this file prepares it for the push. adoptReplica handles a replica
// made by rsync or Dovecot's replicator, and resumeInitialSync a partial copy
// from an interrupted sync.

// An initial sync counts as large if it has to copy more than this many bytes
// or messages.
const bulkBytes, bulkMessages = 100 << 20, 5000

// errPostponed stops a job that has found a large initial sync, so that small
// mailboxes can go first. Package scheduler decides when to run it again, and
// it doesn't count as a failure.
var errPostponed = errors.New("initial sync is queued behind other large mailboxes")

func (j *job) isInitialSync() bool { return j.checkpoint.Folders[j.passive] == nil }

// measureInitialSync records the size of both mailboxes for progress reports. f
// is the status of the folders on both servers. It returns errPostponed if the
// sync is large and the request allows postponing it.
func (j *job) measureInitialSync(ctx context.Context, f statusBySide) error {
	var sizes [2]int64
	for _, s := range BothSides {
		if f[s].countMessages() == 0 {
			continue
		}
		sizes[s], _ = j.clientOn(s).MeasureSize(ctx, j.FolderPatterns...) // best effort; the sync itself will report any bad file
	}

	j.checkpoint.setInitialSyncSize(sizes[j.active])
	j.meter.Size.Store(sizes[j.active])
	j.meter.Copied.Store(sizes[j.passive])

	isMissingMany := f[j.active].countMessages()-f[j.passive].countMessages() > bulkMessages
	isLarge := isMissingMany || sizes[j.active]-sizes[j.passive] > bulkBytes
	if isLarge && j.MayPostpone {
		return errPostponed
	}
	return nil
}

// adoptReplica updates a passive mailbox that was copied before mailraft was
// installed, and returns the new folder status. It's called for every mailbox
// before the checks for lost mail (see sync.go), and does nothing if there's no
// such replica.
//
// Mail deleted since that copy was made may have no tombstone, so the checks
// would raise a false alarm. Dovecot's indexes still record those deletions, so
// we catch up with a plain one-way sync that skips the checks. That sync only
// removes mail that the active server once had, so any other mail in the
// replica is kept.
func (j *job) adoptReplica(ctx context.Context, f statusBySide) (statusBySide, error) {
	// Skipping the checks could hide a real loss, so it's only allowed if they
	// have never run for this mailbox and there has been no failover.
	if j.checkpoint.IsAdopted || j.activation > 1 {
		return f, nil
	}

	isReplica, err := j.isReplica(ctx, f)
	if err == nil && isReplica {
		f, err = j.updateReplica(ctx, f)
	}
	if err != nil {
		return f, err
	}

	// Set IsAdopted even if there was no replica, since the checks run next.
	j.checkpoint.endAdoption()
	return f, j.save()
}

// isReplica reports whether the passive mailbox is a copy that predates
// mailraft's setup and that nobody has used.
//
// A copy has the same INBOX GUID as its original, and predates the setup if it
// has no Expunged folder, where deletions have left tombstones ever since. (A
// missing checkpoint isn't proof, since it may have been lost.) Our own
// interrupted adoption may have copied that folder, in which case IsAdopting is
// set.
func (j *job) isReplica(ctx context.Context, f statusBySide) (bool, error) {
	isCopy := f[j.passive].countMessages() > 0 && f[j.passive]["INBOX"].GUID == f[j.active]["INBOX"].GUID
	predatesSetup := j.checkpoint.IsAdopting || f[j.passive].expunged().GUID == ""
	if !isCopy || !predatesSetup {
		return false, nil
	}

	// Any login or delivery would have left a marker. The caller is about to
	// skip the checks for lost mail, so confirm the roles too.
	m, err := j.readMarker(ctx, j.passive)
	return !m.exists, errors.Join(err, j.confirmRolesUnchanged(ctx))
}

// updateReplica runs the sync for adoptReplica and returns the new folder status.
func (j *job) updateReplica(ctx context.Context, f statusBySide) (statusBySide, error) {
	if err := j.measureInitialSync(ctx, f); err != nil {
		return f, err
	}
	j.checkpoint.beginAdoption()
	if err := j.save(); err != nil {
		return f, err
	}

	// Nothing records the deletions that this sync will repeat. Without a
	// ledger, the guard accepts them, but a failed job may have started one.
	if err := j.Files.Remove(ledgerFileName(j.user)); err != nil {
		return f, err
	}

	// Remove passive folders that the user has since deleted and recreated,
	// which gave them a new GUID and a higher UIDVALIDITY on the active server.
	// The sync would otherwise mix the two and give the new folder the old
	// UIDVALIDITY.
	//
	// deleteStaleFolders would also remove folders that exist only on the
	// passive server, so pass it a copy of f that lists just the recreated
	// ones.
	recreated := f
	recreated[j.passive] = maps.Clone(f[j.passive])
	maps.DeleteFunc(recreated[j.passive], func(name string, old folder) bool { return f[j.active][name].UIDValidity <= old.UIDValidity })
	if err := j.deleteStaleFolders(ctx, recreated); err != nil {
		return f, err
	}

	if _, err := j.runSync(ctx, j.active, mailbox.SyncOptions{IsOneWay: true, ComparesAll: true}); err != nil {
		return f, err
	}
	return j.readAllFolders(ctx)
}

// resumeInitialSync resets any partially copied passive folders that a push
// couldn't complete, and returns the new folder status. found is the result of
// comparing the mailboxes, which lists those folders' uncopied messages as
// lost. They're removed from it, so that the whole mailbox isn't reseeded.
//
// If a folder has several copies of a message, doveadm stores them all at once
// rather than in UID order, so an interrupted sync can leave gaps in a folder's
// UIDs. So can an rsync of a mailbox that's in use. A push can't fill a gap,
// because a folder never assigns a UID below its UIDNext, so the folder has to
// start over. Its mail is moved to RemovedFolder, where the next push can reuse
// it without transferring it again.
func (j *job) resumeInitialSync(ctx context.Context, f statusBySide, found *findings) (statusBySide, error) {
	// A reset could lose mail or changes that only the passive mailbox has,
	// including any that the active server has lost. Leave such a mailbox to
	// applyRules, which decides whether to merge, reseed or suspend. Also leave
	// one that's already suspended or waiting for a reseed, which is any phase
	// but replicating.
	mayHaveOnlyCopy := found.isDamaged(j.active) || len(found.passiveOnly) > 0 || j.checkpoint.NeedsMerge
	if mayHaveOnlyCopy || !j.isInitialSync() || j.checkpoint.Phase != replicating {
		return f, nil
	}

	gapped, err := j.findGappedFolders(ctx, f)
	if err != nil || len(gapped) == 0 {
		return f, err
	}
	if m, err := j.readMarker(ctx, j.passive); err != nil || m.exists {
		return f, err
	}

	for _, copied := range gapped {
		if err := j.restartGappedFolder(ctx, copied); err != nil {
			return f, err
		}
		found.lost[j.passive] = found.lost[j.passive].without(func(m message) bool { return m.FolderGUID == copied.GUID })
	}
	return j.readAllFolders(ctx)
}

// findGappedFolders returns the passive folders that a push can't complete.
// Either they've skipped a message's UID, or their UIDNext is ahead of the
// active folder's, so that they'll skip the next one.
func (j *job) findGappedFolders(ctx context.Context, f statusBySide) (gapped []folder, err error) {
	sources := f[j.active].byGUID()
	for _, name := range f[j.passive].names() {
		copied := f[j.passive][name]
		source, exists := sources[copied.GUID]
		isComplete := copied.UIDNext == source.UIDNext && copied.Messages == source.Messages
		// A UIDNext of 1 means that nothing has been copied yet.
		if !exists || isComplete || copied.UIDNext == 1 {
			continue
		}

		onPassive, passiveErr := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, copied.Name)
		onActive, activeErr := j.fetchFolders(ctx, []Side{j.active}, indexedFields, source.Name)
		if err := errors.Join(passiveErr, activeErr); err != nil {
			return nil, err
		}

		isCopied := map[copyKey]bool{}
		for _, m := range onPassive {
			isCopied[m.key()] = true
		}
		// A message was skipped if it's missing although its UID is below the
		// passive folder's UIDNext.
		isSkipped := func(m message) bool { return m.wasAlreadyIn(copied) && !isCopied[m.key()] }
		if onActive.has(isSkipped) || copied.UIDNext > source.UIDNext {
			gapped = append(gapped, copied)
		}
	}
	return gapped, nil
}

// restartGappedFolder moves a passive folder's mail to RemovedFolder and makes
// Dovecot discard the folder's UIDs, so that the next push fills it from
// scratch.
func (j *job) restartGappedFolder(ctx context.Context, f folder) error {
	stored, storedErr := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, f.Name)
	oldTombstones, removedErr := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, removedFolderPattern)
	if err := errors.Join(storedErr, removedErr, j.confirmRolesUnchanged(ctx)); err != nil {
		return err
	}
	// A name that contains "*" or "%" can match other folders too.
	stored = stored.filter(func(m message) bool { return m.FolderGUID == f.GUID })
	j.Logger.Info("resuming initial sync of a partially copied folder", "mailbox", j.user, "folder", f.Name)

	// The Expunge below leaves a tombstone in RemovedFolder for every message.
	// First destroy any that an earlier reset left for the same messages, so
	// that repeated resets can't fill the disk.
	isStoredGUID := map[string]bool{}
	for _, m := range stored {
		isStoredGUID[m.GUID] = true
	}
	if err := j.destroy(ctx, oldTombstones.filter(func(m message) bool { return isStoredGUID[m.GUID] })); err != nil {
		return err
	}
	for _, q := range buildQueries(stored) {
		if err := j.clientOn(j.passive).Expunge(ctx, q.Query); err != nil {
			return err
		}
	}

	// Deleting the folder (resetPassiveFolder) discards its UIDs. A Maildir's
	// INBOX can't be deleted, so remove its indexes instead.
	err := j.confirmRolesUnchanged(ctx)
	switch {
	case err != nil:
	case f.Name == "INBOX" && !strings.HasSuffix(j.Format, "dbox"):
		err = j.clientOn(j.passive).ResetInbox(ctx)
	default:
		err = j.resetPassiveFolder(ctx, f.Name)
	}
	// Maildir frees space at once, but mdbox only does so when it's purged.
	if err != nil || j.Format == "maildir" {
		return err
	}
	return j.clientOn(j.passive).Purge(ctx)
}
