package pair

import (
	"slices"

	"mailraft/internal/mail"
)

// "doveadm sync" cannot tell a lost message file from a deletion, and repeats both on the other server. This file tells
// them apart. Whoever deletes or moves a message leaves a new copy of it: in Expunged, in RemovedFolder or in the target.
// So a server has lost a message if both had it at the last run, and it is gone without a new copy.
//
// A message has the same GUID on both servers. Its UID is its number within a folder, and a folder gives out UIDs in
// ascending order. So the record's UIDNext of a folder separates the old messages from the new ones.

// uidBlock is the unit in which the script mailraft-mailbox raises UIDNext. A raise skips at least half a block.
const uidBlock = 1 << 18

// findings is the result of comparing a mailbox with its record.
type findings struct {
	lost      [2]copies // by the server that has lost them: the copies that the other server still has
	isSetBack [2]bool   // by server: a counter has fallen, so a backup was restored, or an index was lost
	own       copies    // new mail of the passive server that the active one has never had
}

func (f findings) isDamaged(s side) bool { return len(f.lost[s]) > 0 || f.isSetBack[s] }

// judge compares all messages of both servers with the record. now must have been read after the messages, so that
// it accounts for a message that a user has moved or deleted during the listing.
func (r *record) judge(now folders, all copies, active side) (f findings) {
	passive := active.other()
	isOld := r.findOld(all)
	stored := [2]map[place]bool{{}, {}}
	hasNewCopy := [2]map[string]bool{{}, {}} // by GUID
	hasOldCopy := map[string]bool{}          // by GUID: in one of the user's folders on the active server
	repeated := map[mail.ID]uint64{}         // the latest activation in which the active server got it again
	for _, m := range all {
		stored[m.side][m.place()] = true
		if !isOld(m) {
			hasNewCopy[m.side][m.GUID] = true
		} else if m.side == active && m.isInFolder() {
			hasOldCopy[m.GUID] = true
		}
		if m.side == active && m.stamp.Repeated && !m.isPutAway() {
			repeated[m.stamp.ID] = max(repeated[m.stamp.ID], m.stamp.Activation)
		}
	}
	isRecovered := map[[2]string]bool{} // by folder and GUID; a server that was set back gives old UIDs to recovered mail
	isKept := map[string]bool{}         // by GUID; not if both servers have it only in Expunged, where an old move leaves it
	for _, m := range all {
		isKept[m.GUID] = isKept[m.GUID] || m.isInFolder() || m.isExpunged && !stored[m.side.other()][m.place()]
		if r.IsStopped && m.side == active && m.isInFolder() && !stored[passive][m.place()] {
			isRecovered[[2]string{m.Folder, m.GUID}] = true
		}
	}
	isGap := r.findGaps(now[passive], all, passive)
	var slipped copies // removed by a run, because the active server lost them while it was running
	for _, m := range all {
		other := m.side.other()
		switch {
		case hasNewCopy[other][m.GUID] || m.isExpunged || m.side == passive && isRecovered[[2]string{m.Folder, m.GUID}]:
		case m.isRemoved:
			if m.side == passive && !isOld(m) && !isKept[m.GUID] {
				slipped = append(slipped, m)
			}
		case m.side == passive && !stored[active][m.place()] && slices.ContainsFunc(r.Former, m.isBefore):
			f.isSetBack[passive] = true // only a backup brings a deleted folder back
			f.lost[active] = append(f.lost[active], m)
		case isOld(m) || isGap(m): // the run that has copied it may have left no record
			if !stored[other][m.place()] {
				f.lost[other] = append(f.lost[other], m)
			}
		case m.side == passive:
			hasTwin := repeated[m.stamp.ID] > m.stamp.Activation
			if !hasOldCopy[m.GUID] && !hasTwin {
				f.own = append(f.own, m)
			}
		}
	}
	// Users can empty Expunged, and then only its counters show their deletions. The counters excuse nothing once the
	// mailbox is stopped, because they keep growing while it waits.
	for _, s := range bothSides {
		f.isSetBack[s] = f.isSetBack[s] || now[s].isBehind(r.Folders[s])
		goneNew, goneAll := r.countEmptied(s, now[s], all)
		// The deletion of new mail must not hide a loss. After a loss, more messages have left the folders than copies were kept.
		// A twin that was put away has left two copies, and the one in Expunged is counted already.
		removed := all.with(func(m message) bool { return m.side == s && m.isRemoved && !isOld(m) && !m.hasFlag(mail.TwinKeyword) })
		isCountable := now[s].findExpunged().GUID == r.Folders[s].findExpunged().GUID
		hasVanished := isCountable && int(now[s].countUnexplained(r.Folders[s])) > len(removed)
		if len(f.lost[s]) <= goneNew && !r.IsStopped && !hasVanished {
			goneAll -= len(f.lost[s]) // each emptied message excuses only one
			f.lost[s] = nil
		}
		hasSlipped := s == active && r.Folders[s] != nil && (len(slipped) > goneAll || r.IsStopped || hasVanished)
		if hasSlipped {
			f.lost[s] = append(f.lost[s], slipped...)
		}
	}
	// A passive server that was set back has mail again that was deleted before the last run.
	if f.isSetBack[passive] && !f.isSetBack[active] && now[active].countUnexplained(r.Folders[active]) <= 0 {
		f.lost[active] = nil
	}
	return f
}

// findOld returns a function that reports whether a copy was in its folder at the last run. If there is no record of a
// run, a copy is old if both servers have it, or a later message of its folder.
func (r *record) findOld(all copies) func(message) bool {
	next := r.Folders.mapUIDNext()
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
		switch {
		case m.isExpunged:
			return m.isBefore(r.Deleted[m.side])
		case m.isRemoved:
			return m.isBefore(r.Removed[m.side])
		}
		return m.UID < next[m.FolderGUID]
	}
}

// findGaps returns a function that reports whether the other server has given out the UID of a message: both have a later
// message, or the passive folder has just passed that UID. UIDs from before a raise do not count, because they may have been skipped.
func (r *record) findGaps(now status, all copies, passive side) func(message) bool {
	blockOf := func(m message) place { return place{folderGUID: m.FolderGUID, uid: m.UID / uidBlock} }
	byGUID, recorded := now.byGUID(), r.Folders[passive].byGUID()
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
		next := byGUID[m.FolderGUID].UIDNext
		_, isRecorded := recorded[m.FolderGUID] // the folders of uniteFolders have given out their UIDs independently
		isPassed := isRecorded && m.UID < next && next-m.UID < uidBlock/2
		return m.UID < lastCommon[blockOf(m)] || isPassed && !isUsed[m.slot()]
	}
}

func (m message) isBefore(f folder) bool { return m.FolderGUID == f.GUID && m.UID < f.UIDNext }

// countEmptied returns how many messages have left a server's Expunged since the last run: of those that came
// there since, and of all.
func (r *record) countEmptied(s side, present status, all copies) (ofNew, ofAll int) {
	was, now := r.Deleted[s], present.findExpunged()
	if r.Folders[s] == nil {
		return 0, 0
	}
	// If the user has deleted the folder itself, the number is unknown. A lost disk takes the other mail along.
	if _, exists := present.byGUID()[was.GUID]; !exists && was.GUID != "" {
		return int(present.countMessages()), int(present.countMessages() + was.Messages)
	}
	if was.GUID != now.GUID {
		was = folder{}
	}
	left := all.with(func(m message) bool { return m.side == s && m.isExpunged })
	gained := int(now.countGainedSince(was))
	leftNew := left.without(func(m message) bool { return m.isBefore(was) })
	return max(gained-len(leftNew), 0), int(was.Messages) + gained - len(left)
}

// countGainedSince returns how many messages have come into a folder since an earlier status, which is zero for a new
// folder. After a raise, it counts only those that came later.
func (f folder) countGainedSince(was folder) number {
	gained := max(f.UIDNext, 1) - max(was.UIDNext, 1)
	if gained >= uidBlock/2 {
		return f.UIDNext % uidBlock
	}
	return gained
}

// countUnexplained returns how many more messages have left the user's folders since an earlier status than have come
// into Expunged. These counters cost little, so they decide whether all messages are compared.
func (now status) countUnexplained(was status) number {
	count := -now.findExpunged().countGainedSince(was.findExpunged())
	earlier := was.byGUID()
	for _, f := range now {
		if old := earlier[f.GUID]; !f.IsExpunged {
			count += max(old.Messages+f.countGainedSince(old)-f.Messages, 0)
		}
		delete(earlier, f.GUID)
	}
	for _, deleted := range earlier {
		if !deleted.IsExpunged {
			count += deleted.Messages
		}
	}
	return count
}

// isBehind reports whether a folder has gone back behind an earlier status, or has lost its identity. No user can do that.
func (now status) isBehind(was status) bool {
	present := now.byGUID()
	for _, old := range was {
		f, exists := present[old.GUID]
		if !exists && old.Name == "INBOX" && old.UIDNext > 1 {
			return true
		}
		if exists && (f.UIDNext < old.UIDNext || f.HighestModSeq < old.HighestModSeq) {
			return true
		}
	}
	return false
}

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
