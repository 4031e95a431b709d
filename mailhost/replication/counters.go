package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// Listing every message is expensive, so most jobs check for lost mail using
// only the folders' counters. Each message uses up one UID, so the changes in
// UIDNext and the message count tell us how many messages entered a folder and
// how many departed from it.
//
// For example, if INBOX's UIDNext rose by 5 and its message count by 3, then 2
// messages departed. Moving or deleting a message adds a tombstone to Expunged,
// so unless that folder gained 2, mail may have been lost.
//
// The counting matches folders by GUID, which survives a rename. A folder that
// doesn't exist is represented by the zero value. Counts are signed.

// uidBlock is the size of a block of UIDs. A UID bump advances UIDNext to the
// start of a block, skipping at least half a block (see marker.go).
const uidBlock = 1 << 16

// countGainedSince returns the number of messages added to f since its counters
// were prev. A new folder is counted from the first UID, which is 1. If there
// has been a UID bump, only the messages added after the bump are counted. The
// result is negative if UIDNext has gone backward (see isBehind).
func (f folder) countGainedSince(prev folder) number {
	gained := max(f.UIDNext, 1) - max(prev.UIDNext, 1)
	if gained >= uidBlock/2 { // only a bump skips this many UIDs, and it lands on the start of a block
		return f.UIDNext % uidBlock
	}
	return gained
}

// countDepartedSince returns the number of messages that were moved, deleted or
// lost from f since its counters were prev. For a deleted folder, f is the zero
// value.
func (f folder) countDepartedSince(prev folder) number {
	if f.GUID == "" {
		return prev.Messages
	}
	return max(prev.Messages+f.countGainedSince(prev)-f.Messages, 0)
}

// countUnexplainedDepartures returns the number of messages that have departed from the
// user's folders since prev, minus the number of tombstones added to Expunged.
// It's positive if messages departed without a tombstone, and negative if there
// are surplus tombstones.
func (now status) countUnexplainedDepartures(prev status) number {
	count := -now.expunged().countGainedSince(prev.expunged())

	earlier := prev.byGUID()
	for _, f := range now {
		if !f.IsExpunged {
			count += f.countDepartedSince(earlier[f.GUID])
		}
		delete(earlier, f.GUID)
	}

	// Any folders that remain in earlier were deleted, along with all their messages.
	for _, deleted := range earlier {
		if !deleted.IsExpunged {
			count += deleted.Messages
		}
	}
	return count
}

// mayHaveDepartures reports whether any message may have departed from a folder
// since prev, for any reason, including an ordinary move or deletion.
func (now status) mayHaveDepartures(prev status) bool {
	hasDeletions := now.expunged() != prev.expunged()
	// A departing message leaves its UID vacant: below UIDNext, but with no
	// message. Deleting a folder removes its vacant UIDs from the mailbox's
	// total, which could cancel that out, so we check Expunged as well.
	return hasDeletions || now.countVacantUIDs() != prev.countVacantUIDs()
}

// mayHaveLostMail reports whether mail may have been lost, as opposed to moved
// or deleted, since prev. If so, the caller must list the messages to find out.
// Departures and new tombstones have to match exactly, since surplus tombstones
// could hide a loss.
//
// now and prev describe the active server. passive is the passive server's
// current status, which can show that a deleted folder had mail.
func (now status) mayHaveLostMail(prev, passive status) bool {
	present, onPassive := now.byGUID(), passive.byGUID()
	hasNewTombstones := now.expunged() != prev.expunged()
	for _, old := range prev {
		// If a folder was deleted, we can't tell how many messages it gained
		// after prev, and their tombstones could hide a loss in another folder.
		// So ignore it only if there are no new tombstones and no sign that it
		// had mail.
		_, exists := present[old.GUID]
		hadMail := old.Messages > 0 || onPassive[old.GUID].Messages > 0
		if !exists && (hasNewTombstones || hadMail) {
			return true
		}
	}
	return now.countUnexplainedDepartures(prev) != 0 || now.isBehind(prev)
}

// isBehind reports whether the mailbox has gone backward since prev in a way
// that no user could cause, as it does after a restore or the loss of an index.
// Either a folder's UIDNext or HighestModSeq has decreased, or a used INBOX or
// every folder has been replaced by one with another GUID.
func (now status) isBehind(prev status) bool {
	present := now.byGUID()
	hasSurvivingFolder := false
	for _, old := range prev {
		f, exists := present[old.GUID]
		isUsedInbox := old.Name == "INBOX" && old.UIDNext > 1
		// After a deletion, Dovecot 2.4 can underreport HighestModSeq for
		// Expunged. It's safe to ignore there, since users don't change flags
		// in that folder.
		hasLostChanges := f.HighestModSeq < old.HighestModSeq && !f.IsExpunged
		hasDecreased := f.UIDNext < old.UIDNext || hasLostChanges
		switch {
		case !exists && isUsedInbox: // INBOX is the only folder that a user can't delete
			return true
		case exists && hasDecreased:
			return true
		}
		hasSurvivingFolder = hasSurvivingFolder || exists
	}

	// Dovecot may replace an INBOX that was never used, so if every folder is
	// new, it only matters if there was mail outside Expunged.
	return !hasSurvivingFolder && prev.countLive() > 0
}

// soleShrunkFolder returns the GUID of the only folder in prev, other than
// Expunged, that messages have departed from. It returns "" if there are none
// or several. The caller uses it to infer where a tombstone came from.
func (now status) soleShrunkFolder(prev status) (guid string) {
	present := now.byGUID()
	for _, old := range prev {
		if old.IsExpunged || present[old.GUID].countDepartedSince(old) == 0 {
			continue
		}
		if guid != "" {
			return ""
		}
		guid = old.GUID
	}
	return guid
}

// readFoldersOn returns the status of the user's own folders on server s. If it
// appears to be behind the checkpoint, it reads that server again and trusts
// the second result, because Dovecot can briefly underreport HighestModSeq
// while another process is writing to a Maildir.
func (j *job) readFoldersOn(ctx context.Context, s Side) (status, error) {
	folders, err := j.readStatus(ctx, s, j.FolderPatterns...)
	if err == nil && j.checkpoint.hasGoneBackward(s, folders) {
		return j.readStatus(ctx, s, j.FolderPatterns...)
	}
	return folders, err
}

// readFolders returns the status of the user's own folders on both servers, and
// records in j.isLarge whether the mailbox is expensive to list.
func (j *job) readFolders(ctx context.Context) (all statusBySide, err error) {
	for _, s := range BothSides {
		if all[s], err = j.readFoldersOn(ctx, s); err != nil {
			return all, err
		}
	}

	// doveadm lists the folders and then opens them, so it skips one that's
	// renamed in between. Before a folder counts as deleted, two consecutive
	// results have to agree. Ignore new folders, which an import keeps creating.
	isConfirmed := len(all[j.active].listAbsent(all[j.passive])) == 0
	for n := 0; n < syncAttempts && !isConfirmed; n++ {
		previous := all[j.active]
		if all[j.active], err = j.readFoldersOn(ctx, j.active); err != nil {
			return all, err
		}
		isConfirmed = slices.Equal(all[j.active].listAbsent(all[j.passive]), previous.listAbsent(all[j.passive]))
	}
	if !isConfirmed {
		return all, errors.New("the list of folders keeps changing on the active server")
	}

	j.updateIsLarge(all)
	return all, nil
}

// readAllFolders stores the status of the hidden folders (which all start with
// RemovedPrefix) in j.hiddenStatus, then returns the status of the user's own
// folders. One doveadm command can't read both sets, because j.FolderPatterns
// may be "*", which makes doveadm ignore other patterns.
//
// The order matters, because checkpoint.recordHiddenStatus disregards new
// tombstones in RemovedFolder if the user's folders are unchanged. If we read
// the user's folders first, we'd miss a deletion between the two reads, and its
// tombstone would be disregarded.
func (j *job) readAllFolders(ctx context.Context) (own statusBySide, err error) {
	for _, s := range BothSides {
		if j.hiddenStatus[s], err = j.readStatus(ctx, s, dovecot.RemovedPrefix+"*"); err != nil {
			return own, err
		}
	}
	return j.readFolders(ctx)
}

// fetchLatest lists the newest messages, from both servers, in each folder that
// has changed on the active server since the checkpoint. The caller passes them
// to hasUIDConflict, to catch a restored backup that the counters don't reveal.
//
// If any new message may be a repeat delivery, fetchLatest returns all messages
// received within duplicateLookBack instead, because the earlier delivery could
// be in any folder.
func (j *job) fetchLatest(ctx context.Context, current statusBySide) (latest copies, err error) {
	// Also list this many UIDs from before the checkpoint. A restored server
	// may have reused them for new mail, so that the servers have different
	// messages under the same UID. With a smaller window, we'd miss more of
	// these conflicts and push as if the active server had lost nothing.
	const oldUIDs = 100

	for _, name := range current[j.active].names() {
		// For a new or renamed folder, old is zero and we list every message.
		now, old := current[j.active][name], j.checkpoint.Folders[j.active][name]
		if now == old {
			continue
		}

		sides := []Side{j.active}
		if _, exists := current[j.passive][name]; exists { // fetching a missing folder might create it, with a different GUID
			sides = BothSides
		}

		uids := fmt.Sprintf("%d:*", max(old.UIDNext-oldUIDs, 1))
		listed, err := j.fetch(ctx, sides, messageFields, mailbox.InFolders(name).WithUIDs(uids))
		if err != nil {
			return nil, err
		}
		// A repeat delivery is stamped Repeated. Only messages that are new since the
		// checkpoint matter.
		if listed.has(func(m message) bool { return m.stamp.Repeated && m.UID >= old.UIDNext }) {
			return j.fetchRecent(ctx, BothSides, duplicateLookBack)
		}
		latest = append(latest, listed...)
	}
	return latest, nil
}
