package replication

import (
	"slices"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication/loss"
)

// This file detects damaged mailboxes, meaning ones that have lost mail or been
// rolled back. It converts both servers' message listings into input for
// package loss, which distinguishes lost mail from deleted mail. A real move or
// deletion normally creates a new copy, either in another folder or as a
// tombstone, so a message that disappears without one is presumed lost (see
// expected.go for the exceptions).
//
// Throughout, all lists the copies on both servers, including tombstones. A key
// that occurs twice in all is on both servers.
//
// Each folder assigns UIDs in ascending order, so its UIDNext in the checkpoint
// separates old copies from new ones.

// findings is the result of comparing a mailbox with its checkpoint.
type findings struct {
	lost [2]copies // indexed by the server that lost them; holds the other server's surviving copies
	// isRolledBack is set for a server whose folders have gone backward, due to
	// a restored backup or a lost index. For example, a UIDNext has decreased.
	isRolledBack   [2]bool
	passiveOnly    copies // new mail on the passive server that the active server never had
	filedOnPassive copies // unreplicated moves and copies, as the passive server's entries in the target folders
	vanishedShared copies // mail that's missing from the active server's shared folders, and isn't in lost
	// isExpungedOnPassive is set if someone has used doveadm to remove mail from
	// the passive server since it was in sync in that role.
	isExpungedOnPassive bool
}

func (f findings) isDamaged(s Side) bool { return len(f.lost[s]) > 0 || f.isRolledBack[s] }

func (f findings) hasMissingMail() bool {
	return len(f.lost[Local])+len(f.lost[Peer])+len(f.passiveOnly) > 0
}

// evaluate compares the listing all with the checkpoint. now is the status of
// the user's own folders on both servers. It must have been read after the
// listing, so that its counters cover every listed message. See
// job.wasInSync for the last argument.
func (c *checkpoint) evaluate(now statusBySide, all copies, active Side, wasInSync bool) (f findings) {
	passive := active.Other()
	mailbox := loss.Mailbox{
		HasCheckpoint:        c.Folders[active] != nil,
		IsMerging:            c.NeedsMerge,
		WasInSync:            wasInSync,
		IsSuspended:          c.isSuspended(),
		IsActiveBehind:       c.hasGoneBackward(active, now[active]),
		IsPassiveBehind:      now[passive].isBehind(c.Folders[passive]),
		IsActiveAccountedFor: c.tombstonesAddUp(now[active], all, active),
		Entries:              c.lossEntries(now[passive], all, passive),
	}
	// Classify can detect a rollback of the passive server that its counters
	// don't show, because a deleted folder has reappeared there.
	verdicts, isPassiveRolledBack := mailbox.Classify()
	f.isRolledBack[active], f.isRolledBack[passive] = mailbox.IsActiveBehind, isPassiveRolledBack

	// If the active server loses a file during a sync, doveadm moves the
	// passive copy to RemovedFolder. To restore it, we need the GUID of its
	// original folder, which isn't recorded. We can infer it if only one
	// passive folder has had messages removed. Otherwise origin is "", meaning
	// unknown.
	origin := now[passive].soleShrunkFolder(c.Folders[passive])
	byVerdict := map[loss.Verdict]copies{}
	for i, v := range verdicts {
		m := all[i]
		if v == loss.LostDuringSync {
			m.origin = origin
		}
		if v != loss.OK {
			byVerdict[v] = append(byVerdict[v], m)
		}
	}

	f.lost[active] = append(byVerdict[loss.LostOnActive], byVerdict[loss.LostDuringSync]...)
	f.lost[passive], f.passiveOnly = byVerdict[loss.LostOnPassive], byVerdict[loss.OnlyOnPassive]
	f.filedOnPassive, f.isExpungedOnPassive = byVerdict[loss.FiledOnPassive], len(byVerdict[loss.RemovedOnPassive]) > 0
	return f
}

// lossEntries returns a loss.Entry for each element of all, in the same order.
// now is the passive server's status.
func (c *checkpoint) lossEntries(now status, all copies, passive Side) []loss.Entry {
	stored := make(map[copyKey][2]bool, len(all)/2) // which servers have each copy
	// A resubmitted message has a new GUID, so we match it to its original by the
	// queue ID in its stamp. repeatedIn holds the latest activation in which each
	// ID was resubmitted to the active server. Deliveries that we've since deleted
	// as duplicates don't count.
	repeatedIn := map[mail.ID]uint64{}
	for _, m := range all {
		servers := stored[m.key()]
		servers[m.side] = true
		stored[m.key()] = servers

		// Deleting a duplicate also leaves a tombstone in RemovedFolder, which
		// duplicateEntry would take for a live copy.
		entry := m.duplicateEntry()
		entry.IsTombstone = !m.isLive()
		isResubmitted := m.stamp.Repeated && !entry.IsDeduplicated()
		if m.side != passive && isResubmitted {
			repeatedIn[m.stamp.ID] = max(repeatedIn[m.stamp.ID], m.stamp.Activation)
		}
	}

	isOld, isGap := c.isOldFunc(all), c.hasGapFunc(now, all, passive)
	entries := make([]loss.Entry, 0, len(all))
	for _, m := range all {
		entries = append(entries, loss.Entry{
			GUID:            m.GUID,
			Folder:          m.Folder,
			OnPassive:       m.side == passive,
			IsUserTombstone: m.isExpunged,
			IsSyncTombstone: m.isRemoved,
			OnBoth:          stored[m.key()][m.side.Other()],
			IsNew:           !isOld(m),
			IsGapOnOther:    isGap(m),
			InDeletedFolder: slices.ContainsFunc(c.FormerFolders, m.wasAlreadyIn),
			WasResubmitted:  repeatedIn[m.stamp.ID] > m.stamp.Activation,
			// m was already in RemovedFolder when its server became passive.
			PredatesPassiveRole: m.wasAlreadyIn(c.RemovedWhileActive),
		})
	}
	return entries
}

// tombstonesAddUp reports whether side s has gained at least as many tombstones
// as messages have left its folders since the checkpoint. If so, its counters
// show no sign of a loss. now is that side's status.
func (c *checkpoint) tombstonesAddUp(now status, all copies, s Side) bool {
	if was := c.Folders[s].expunged(); was.GUID != "" && was.GUID != now.expunged().GUID {
		return false // Expunged was replaced, so its counters aren't comparable
	}

	// Each message that left without a tombstone in Expunged needs a new one in
	// RemovedFolder. Skip the duplicates that we removed, or they'd be counted
	// twice: we move them to Expunged with doveadm, which also leaves a
	// tombstone in RemovedFolder.
	removed := all.filter(func(m message) bool {
		isJustRemoved := m.isRemoved && !m.wasAlreadyIn(c.RemovedStatus[s])
		return m.side == s && isJustRemoved && !m.hasFlag(mail.DuplicateKeyword)
	})
	return int(now.countUnexplainedDepartures(c.Folders[s])) <= len(removed)
}

// isOldFunc returns a predicate that reports whether a copy was already in its
// folder at the last push, judging by the higher of the two servers' recorded
// UIDNext values. If no push is recorded, we infer how far each folder was
// synced from the listing all: a copy is old if its UID is no higher than that
// of the last message that both servers have.
func (c *checkpoint) isOldFunc(all copies) func(message) bool {
	next := c.Folders.uidNextByGUID()
	if len(next) == 0 {
		isListed := map[copyKey]bool{}
		for _, m := range all {
			if isListed[m.key()] {
				next[m.FolderGUID] = max(next[m.FolderGUID], m.UID+1)
			}
			isListed[m.key()] = true
		}
	}

	return func(m message) bool {
		// Tombstones are compared with their own server's counters, which the
		// checkpoint keeps separately. ExpungedStatus can be older than
		// c.Folders, so that the tombstone of a deletion that was in progress
		// during the push still counts as new.
		switch {
		case m.isExpunged:
			return m.wasAlreadyIn(c.ExpungedStatus[m.side])
		case m.isRemoved:
			return m.wasAlreadyIn(c.RemovedStatus[m.side])
		}
		return m.UID < next[m.FolderGUID]
	}
}

// hasGapFunc returns a predicate that reports whether the other server has
// already gone past a copy's UID. If that server lacks the copy, it was synced
// and then went missing, rather than being new. The result doesn't matter for a
// copy that both servers have. now is the passive server's status.
//
// An interrupted sync doesn't update the checkpoint, so the mail that it copied
// still looks new, and losing it would go unnoticed. The UIDs reveal such a
// loss in two ways. Either server has lost UID 7 if it lacks that UID and both
// have UID 8. The passive server has also lost it if it lacks that UID and its
// folder's UIDNext is 8.
//
// A UID bump jumps to a new block of uidBlock UIDs, and never assigns the ones
// that it skips. Only nearby UIDs therefore count as evidence.
func (c *checkpoint) hasGapFunc(now status, all copies, passive Side) func(message) bool {
	blockOf := func(m message) copyKey { return copyKey{folderGUID: m.FolderGUID, uid: m.UID / uidBlock} }
	byGUID, recorded := now.byGUID(), c.Folders[passive].byGUID()

	// lastCommon holds the highest UID that both servers have in each block of
	// a folder. Its keys come from blockOf, and have a block number in place of
	// a UID.
	isUsedOnPassive, isListed, lastCommon := map[copyKey]bool{}, map[copyKey]bool{}, map[copyKey]number{}
	for _, m := range all {
		if m.side == passive {
			isUsedOnPassive[m.uidKey()] = true
		}
		if isListed[m.key()] {
			lastCommon[blockOf(m)] = max(lastCommon[blockOf(m)], m.UID)
		}
		isListed[m.key()] = true
	}

	return func(m message) bool {
		if m.UID < lastCommon[blockOf(m)] {
			return true
		}

		// A folder whose GUID isn't in the checkpoint may have been created
		// separately on each server and then given a common GUID by
		// uniteFolders. Each server assigned its own UIDs, so UIDNext proves
		// nothing.
		if _, isRecorded := recorded[m.FolderGUID]; !isRecorded {
			return false
		}

		// A bump skips at least half a block, so any UID closer than that to
		// UIDNext was really assigned.
		next := byGUID[m.FolderGUID].UIDNext
		// This test only detects a gap on the passive server, since
		// isUsedOnPassive is true for all of that server's own messages.
		isPassed := m.UID < next && next-m.UID < uidBlock/2
		return isPassed && !isUsedOnPassive[m.uidKey()]
	}
}

// wasAlreadyIn reports whether m was already in a folder when its status f was
// read. It returns false if m is in a different folder.
func (m message) wasAlreadyIn(f folder) bool { return m.FolderGUID == f.GUID && m.UID < f.UIDNext }

// hasUIDConflict reports whether the two servers use the same folder and UID for
// different messages.
func hasUIDConflict(all copies) bool {
	guids := map[copyKey]string{}
	for _, m := range all {
		if known, exists := guids[m.uidKey()]; exists && known != m.GUID {
			return true
		}
		guids[m.uidKey()] = m.GUID
	}
	return false
}
