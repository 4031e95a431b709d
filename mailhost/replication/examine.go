package replication

import (
	"context"
	"errors"
	"maps"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file lists every message on both servers and checks for lost mail (see
// checkpoint.evaluate). It's the slow path, for when the folders' counters
// aren't conclusive.
//
// Listings come from Dovecot's indexes, which can include messages whose files
// are gone. A scan makes Dovecot check the files and repair its indexes. Each
// mailbox is scanned about once a day, and whenever we suspect that files are
// missing.

// Values for examine's shouldScan parameter.
const openingFiles, trustingIndex = true, false

// examine lists all messages on both servers and compares them with the
// checkpoint, after a scan if shouldScan is set. It returns the mail that each
// server has lost, the new mail that only the passive one has, and whether
// either was rolled back. initial is the folder status that the caller has just
// read.
func (j *job) examine(ctx context.Context, initial statusBySide, shouldScan bool) (found findings, err error) {
	// If the passive mailbox is empty and the checkpoint has no record of a
	// push to it, this is an initial sync. It can't destroy anything, so
	// there's nothing to check, and we count the scan as done.
	if initial[j.passive].countMessages() == 0 && j.checkpoint.Folders[j.passive] == nil {
		j.checkpoint.recordScan(j.Began)
		return found, nil
	}
	if shouldScan {
		if err := j.scanMailbox(ctx); err != nil {
			return found, err
		}
	}

	// messageFields includes dates and stamps, which Dovecot has to read from
	// every file. We need them only if mail is missing, so for a large mailbox,
	// first try with just the fields in the index.
	listings := []string{messageFields}
	if j.isLarge {
		listings = []string{indexedFields, messageFields}
	}

	var all copies
	var latest statusBySide
	for _, fields := range listings {
		if all, err = j.fetchOwnAndRemoved(ctx, BothSides, fields); err != nil {
			return found, err
		}
		// The mailbox may be in use, so read the status after the listing. Its
		// counters must cover every listed message.
		if latest, err = j.readFolders(ctx); err != nil {
			return found, err
		}
		if shouldScan { // until then, the counters may have included lost files
			if err = j.checkWiped(ctx, latest); err != nil {
				return found, err
			}
		}
		if _, err = j.updateLedger(all, j.hiddenStatus); err != nil {
			return found, err
		}
		if found = j.checkpoint.evaluate(latest, all, j.active, j.wasInSync()); !found.hasMissingMail() {
			return found, nil
		}
	}

	// The active server seems to have lost mail, or never had some of the
	// passive server's. But users are working on it, and a listing misses a
	// message that they move to a folder that has already been listed, so look
	// again.
	if len(found.lost[j.active])+len(found.passiveOnly) > 0 {
		if all, latest, err = j.listActiveAgain(ctx, all, latest); err != nil {
			return found, err
		}
		found = j.checkpoint.evaluate(latest, all, j.active, j.wasInSync())
	}

	wasPurged := func(m message) bool { return j.wasPurgedAfterCopy(m, latest[j.active]) }
	found.lost[j.active] = append(found.lost[j.active], found.passiveOnly.filter(wasPurged)...)
	found.passiveOnly = found.passiveOnly.without(wasPurged)

	// Mail can legitimately vanish without a tombstone from shared folders, and
	// from folders that the admin's scripts empty. If the counters have gone
	// backward, though, as they do after a restore, assume that it was really
	// lost.
	//
	// Purging a folder changes no fingerprint, so the roles may have swapped
	// before any job noticed it.
	missing := slices.Concat(found.lost[:]...)
	if !found.isRolledBack[j.passive] && j.checkpoint.PushActivation != j.activation {
		purged := j.ListPurgedFolders()
		found.lost[j.passive] = found.lost[j.passive].without(func(m message) bool { return slices.Contains(purged, m.Folder) })
	}
	if !found.isRolledBack[j.active] {
		if found.lost[j.active], found.vanishedShared, err = j.excludeExpectedLosses(ctx, latest, found.lost[j.active]); err != nil {
			return found, err
		}
	}
	return found, j.noteExpectedLosses(missing.except(slices.Concat(found.lost[:]...)))
}

// wasPurgedAfterCopy reports whether m, which looks like new mail on the passive
// server, was copied there by an unfinished push and has since been purged from
// the active server, whose status is onActive.
func (j *job) wasPurgedAfterCopy(m message, onActive status) bool {
	// After a role change, a UID bump could explain the active server's UIDNext.
	mayBeCopy := j.checkpoint.UnfinishedPush.isTo(j.passive) && j.checkpoint.PushActivation == j.activation
	return mayBeCopy && m.wasAlreadyIn(onActive[m.Folder]) && slices.Contains(j.ListPurgedFolders(), m.Folder)
}

// listActiveAgain lists the active server a second time, and returns the union
// of that listing and all, along with the updated folder status. before is the
// status read between the two listings.
func (j *job) listActiveAgain(ctx context.Context, all copies, before statusBySide) (copies, statusBySide, error) {
	again, err := j.fetchOwnAndRemoved(ctx, []Side{j.active}, messageFields)
	if err != nil {
		return nil, before, err
	}
	after, err := j.readFolders(ctx)
	if err != nil {
		return nil, after, err
	}

	// A folder that's being renamed can escape both listings, and a rename
	// leaves no tombstones.
	isSame := func(one, other folder) bool { return one.GUID == other.GUID }
	if !maps.EqualFunc(before[j.active], after[j.active], isSame) {
		return nil, after, errors.New("folders changed while their messages were being listed")
	}

	isListed := map[copyKey]bool{}
	for _, m := range again {
		isListed[m.key()] = true
	}
	isListedAgain := func(m message) bool { return m.side == j.active && isListed[m.key()] }
	return append(all.without(isListedAgain), again...), after, nil
}

// scanMailbox scans the mailbox on both servers, so that any missing files show
// up in the counters. If it succeeds, it counts as the daily scan.
func (j *job) scanMailbox(ctx context.Context) (err error) {
	for _, s := range BothSides {
		scanErr := j.scanMailboxOn(ctx, s)
		// A corrupt mdbox message fails every scan, and only the reseed will get
		// rid of it.
		if s == j.active || !j.checkpoint.isReseedScheduled() {
			err = errors.Join(err, scanErr)
		}
	}

	if err == nil {
		j.checkpoint.recordScan(j.Began)
	}
	return err
}

// scanMailboxOn makes side s check that the file exists for each message in the
// user's own folders.
func (a *mailAccess) scanMailboxOn(ctx context.Context, s Side) (err error) {
	if a.Format == "maildir" { // for Maildir, rereading the directories is enough
		return a.clientOn(s).Rescan(ctx)
	}

	for _, pattern := range a.FolderPatterns {
		err = errors.Join(err, a.clientOn(s).OpenMessages(ctx, mailbox.InFolders(pattern)))
	}
	return err
}
