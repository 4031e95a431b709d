package replication

import (
	"slices"

	"mailraft/internal/mail"
	"mailraft/mailhost/replication/loss"
)

// This file derives the input of package loss, which tells lost mail from deleted mail, from the listings of both servers.
//
// A message has the same GUID on both servers. Its UID is its number within a folder, and a folder gives out UIDs in
// ascending order. So the checkpoint's UIDNext of a folder separates the old messages from the new ones.

// findings is the result of comparing a mailbox with its checkpoint.
type findings struct {
	lost         [2]copies // by the server that has lost them: the copies that the other server still has
	isRolledBack [2]bool   // by server: a counter has fallen, so a backup was restored, or an index was lost
	own          copies    // new mail of the passive server that the active one has never had
}

func (f findings) isDamaged(s Side) bool { return len(f.lost[s]) > 0 || f.isRolledBack[s] }

func (f findings) lacksMail() bool { return len(f.lost[Local])+len(f.lost[Peer])+len(f.own) > 0 }

// judge compares all messages of both servers with the checkpoint. now must have been read after the messages, so that
// its counters include all that the listing shows.
func (c *checkpoint) judge(now folders, all copies, active Side) (f findings) {
	passive := active.Other()
	mailbox := loss.Mailbox{
		HasCheckpoint:   c.Folders[active] != nil,
		IsMerging:       c.NeedsMerge,
		IsSuspended:     c.isSuspended(),
		IsActiveBehind:  now[active].isBehind(c.Folders[active]),
		IsPassiveBehind: now[passive].isBehind(c.Folders[passive]),
		ActiveAddsUp:    c.addsUp(now[active], all, active),
		Entries:         c.describeEntries(now[passive], all, passive),
	}
	verdicts, isPassiveRolledBack := mailbox.Classify()
	f.isRolledBack[active], f.isRolledBack[passive] = mailbox.IsActiveBehind, isPassiveRolledBack

	// RemovedFolder does not say where a message was. But if only one passive folder has lost messages, it came from there.
	origin := now[passive].findOnlyShrunk(c.Folders[passive])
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
	f.lost[passive], f.own = byVerdict[loss.LostOnPassive], byVerdict[loss.OnlyOnPassive]
	return f
}

// describeEntries returns the facts about each copy. now is the status of the passive server.
func (c *checkpoint) describeEntries(now status, all copies, passive Side) []loss.Entry {
	stored := make(map[place][2]bool, len(all)/2) // by server
	repeatedIn := map[mail.ID]uint64{}            // the latest activation in which the active server has got a message again
	for _, m := range all {
		servers := stored[m.place()]
		servers[m.side] = true
		stored[m.place()] = servers

		isSentAgain := m.stamp.Repeated && !m.entry().IsDeduplicated()
		if m.side != passive && isSentAgain {
			repeatedIn[m.stamp.ID] = max(repeatedIn[m.stamp.ID], m.stamp.Activation)
		}
	}

	isOld, isGap := c.findOld(all), c.findGaps(now, all, passive)
	entries := make([]loss.Entry, 0, len(all))
	for _, m := range all {
		entries = append(entries, loss.Entry{
			GUID:            m.GUID,
			Folder:          m.Folder,
			OnPassive:       m.side == passive,
			IsUserTombstone: m.isExpunged,
			IsSyncTombstone: m.isRemoved,
			OnBoth:          stored[m.place()][m.side.Other()],
			IsNew:           !isOld(m),
			HasGap:          isGap(m),
			InDeletedFolder: slices.ContainsFunc(c.Former, m.isBefore),
			WasResubmitted:  repeatedIn[m.stamp.ID] > m.stamp.Activation,
			PredatesRole:    m.isBefore(c.RemovedWhileActive),
		})
	}
	return entries
}

// addsUp reports whether a server has made as many tombstones as messages have left its folders since the last run.
func (c *checkpoint) addsUp(now status, all copies, s Side) bool {
	if was := c.Folders[s].findExpunged(); was.GUID != "" && was.GUID != now.findExpunged().GUID {
		return false // the counters of another folder say nothing
	}

	// countUnexplained is the number of messages that have left without a tombstone in Expunged. New ones in RemovedFolder must make
	// up for them. A deduplicated message has left a tombstone in both folders, and must not count twice.
	removed := all.with(func(m message) bool {
		isJustRemoved := m.isRemoved && !m.isBefore(c.Removed[s])
		return m.side == s && isJustRemoved && !m.hasFlag(mail.DuplicateKeyword)
	})
	return int(now.countUnexplained(c.Folders[s])) <= len(removed)
}

// findOld returns a function that reports whether a copy was in its folder at the last run. Without a checkpoint,
// a copy is old if both servers have it, or a later message of its folder.
func (c *checkpoint) findOld(all copies) func(message) bool {
	next := c.Folders.mapUIDNext()
	if len(next) == 0 {
		isSeen := map[place]bool{}
		for _, m := range all {
			if isSeen[m.place()] {
				next[m.FolderGUID] = max(next[m.FolderGUID], m.UID+1)
			}
			isSeen[m.place()] = true
		}
	}

	return func(m message) bool {
		// The checkpoint has a separate status for each server's Expunged (Deleted) and RemovedFolder (Removed).
		switch {
		case m.isExpunged:
			return m.isBefore(c.Deleted[m.side])
		case m.isRemoved:
			return m.isBefore(c.Removed[m.side])
		}
		return m.UID < next[m.FolderGUID]
	}
}

// findGaps returns a function that reports whether a message has left a gap on the other server. A run that was killed leaves no
// checkpoint, so the mail that it has copied looks new, and a loss of that mail would go unnoticed. But the other server has given out
// its UID then: both have a later message, or the passive folder has just passed that UID.
//
// UIDs from before a raise (marker.go) do not count, because they may have been skipped.
func (c *checkpoint) findGaps(now status, all copies, passive Side) func(message) bool {
	blockOf := func(m message) place { return place{folderGUID: m.FolderGUID, uid: m.UID / uidBlock} }
	byGUID, recorded := now.byGUID(), c.Folders[passive].byGUID()

	// Find the UIDs that the passive server uses, and the last message that both servers have in each block of UIDs.
	isUsed, isSeen, lastCommon := map[place]bool{}, map[place]bool{}, map[place]number{}
	for _, m := range all {
		if m.side == passive {
			isUsed[m.slot()] = true
		}
		if isSeen[m.place()] {
			lastCommon[blockOf(m)] = max(lastCommon[blockOf(m)], m.UID)
		}
		isSeen[m.place()] = true
	}

	return func(m message) bool {
		if m.UID < lastCommon[blockOf(m)] { // both servers have a later message
			return true
		}

		// Two folders that uniteFolders has joined since the checkpoint have given out their UIDs independently.
		if _, isRecorded := recorded[m.FolderGUID]; !isRecorded {
			return false
		}

		// A raise skips at least half a block, so the passive folder has really given out a UID that is closer to its UIDNext.
		next := byGUID[m.FolderGUID].UIDNext
		isPassed := m.UID < next && next-m.UID < uidBlock/2
		return isPassed && !isUsed[m.slot()]
	}
}

// isBefore reports whether a copy had come into a folder by the time of its status f.
func (m message) isBefore(f folder) bool { return m.FolderGUID == f.GUID && m.UID < f.UIDNext }

// hasConflict reports whether a UID of a folder names different messages on the two servers.
func hasConflict(all copies) bool {
	guids := map[place]string{}
	for _, m := range all {
		if known, exists := guids[m.slot()]; exists && known != m.GUID {
			return true
		}
		guids[m.slot()] = m.GUID
	}
	return false
}
