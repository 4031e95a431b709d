package pair

import "mailraft/internal/mail"

// This file gathers the facts about a mailbox from which the rules of damage.go draw their conclusions.
//
// A message has the same GUID on both servers. Its UID is its number within a folder, and a folder gives out UIDs in
// ascending order. So the record's UIDNext of a folder separates the old messages from the new ones.
//
// The record has the state of the mailbox at the last run of "doveadm sync". A copy is one message in one folder of one server,
// and a trace is the copy that a move leaves in Expunged.

// evidence has the record of the last run, the present state of both servers, and indexes of their messages.
type evidence struct {
	*record
	now             folders
	all             copies
	active, passive side

	isOld, isGap func(message) bool
	stored       [2]map[place]bool
	hasNewCopy   [2]map[string]bool // by GUID
	isShown      [2]map[string]bool // by GUID: it is in one of the user's folders
	// These have the GUIDs with a copy in Expunged that only one server has, or that both have. An old move has left its copy on both.
	isJustDeleted, isExpungedOnBoth map[string]bool
	// hasTraceOnActive has the GUIDs with a copy of any age in the active server's Expunged or RemovedFolder.
	hasTraceOnActive map[string]bool
	// isAccountedFor means that, by its counters, the active server has kept a copy of each message that has left a folder.
	isAccountedFor bool
	// onlyOnActive has the messages of the active server that the passive server lacks at their place.
	onlyOnActive map[filing]bool
	// repeatedIn has the latest activation in which the active server has got a message again.
	repeatedIn map[mail.ID]uint64
}

// filing is a message in a folder, whatever its UID.
type filing struct{ folder, guid string }

func (m message) filing() filing { return filing{folder: m.Folder, guid: m.GUID} }

func (r *record) gatherEvidence(now folders, all copies, active side) *evidence {
	e := &evidence{record: r, now: now, all: all, active: active, passive: active.other()}
	e.isOld, e.isGap = r.findOld(all), r.findGaps(now[e.passive], all, e.passive)
	e.stored = [2]map[place]bool{{}, {}}
	e.hasNewCopy, e.isShown = [2]map[string]bool{{}, {}}, [2]map[string]bool{{}, {}}
	e.isJustDeleted, e.isExpungedOnBoth = map[string]bool{}, map[string]bool{}
	e.onlyOnActive, e.repeatedIn = map[filing]bool{}, map[mail.ID]uint64{}
	e.hasTraceOnActive, e.isAccountedFor = map[string]bool{}, e.keepsAllCopies(active)

	// Index each copy by itself.
	for _, m := range all {
		e.stored[m.side][m.place()] = true
		if !e.isOld(m) {
			e.hasNewCopy[m.side][m.GUID] = true
		}
		if m.isInFolder() {
			e.isShown[m.side][m.GUID] = true
		}
		if m.side == active && !m.isInFolder() {
			e.hasTraceOnActive[m.GUID] = true
		}
		isSentAgain := m.stamp.Repeated && !m.isPutAway()
		if m.side == active && isSentAgain {
			e.repeatedIn[m.stamp.ID] = max(e.repeatedIn[m.stamp.ID], m.stamp.Activation)
		}
	}

	// These facts need the places of all messages.
	for _, m := range all {
		switch isOnBoth := e.isOnBoth(m); {
		case m.isExpunged && isOnBoth:
			e.isExpungedOnBoth[m.GUID] = true
		case m.isExpunged:
			e.isJustDeleted[m.GUID] = true
		case m.side == active && !isOnBoth:
			e.onlyOnActive[m.filing()] = true
		}
	}
	return e
}

func (e *evidence) isOnBoth(m message) bool { return e.stored[m.side.other()][m.place()] }

// keepsAllCopies reports whether a server has made as many copies as messages have left its folders since the last run.
func (e *evidence) keepsAllCopies(s side) bool {
	if was := e.Folders[s].findExpunged(); was.GUID != "" && was.GUID != e.now[s].findExpunged().GUID {
		return false // the counters of another folder say nothing
	}

	// countUnexplained is the number of messages that have left without a copy in Expunged. New copies in RemovedFolder must make up
	// for them. A twin that was put away has left a copy in both folders, and must not count twice.
	onServer := e.all.with(func(m message) bool { return m.side == s })
	removed := onServer.with(func(m message) bool { return m.isRemoved && !e.isOld(m) })
	removed = removed.without(func(m message) bool { return m.hasFlag(mail.TwinKeyword) })
	return int(e.now[s].countUnexplained(e.Folders[s])) <= len(removed)
}

// findOnlyShrunk returns the GUID of the folder that messages have left on the passive server since the last run. It returns ""
// unless there is exactly one.
func (e *evidence) findOnlyShrunk() (guid string) {
	present := e.now[e.passive].byGUID()
	for _, was := range e.Folders[e.passive] {
		if was.IsExpunged || present[was.GUID].countLeftSince(was) == 0 {
			continue
		}
		if guid != "" {
			return ""
		}
		guid = was.GUID
	}
	return guid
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
		// The record has a separate status for each server's Expunged (Deleted) and RemovedFolder (Removed).
		switch {
		case m.isExpunged:
			return m.isBefore(r.Deleted[m.side])
		case m.isRemoved:
			return m.isBefore(r.Removed[m.side])
		}
		return m.UID < next[m.FolderGUID]
	}
}

// findGaps returns a function that reports whether a message has left a gap on the other server. A run that was killed leaves no
// record, so the mail that it has copied looks new, and a loss of that mail would go unnoticed. But the other server has given out
// its UID then: both have a later message, or the passive folder has just passed that UID.
//
// UIDs from before a raise (marker.go) do not count, because they may have been skipped.
func (r *record) findGaps(now status, all copies, passive side) func(message) bool {
	blockOf := func(m message) place { return place{folderGUID: m.FolderGUID, uid: m.UID / uidBlock} }
	byGUID, recorded := now.byGUID(), r.Folders[passive].byGUID()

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

		// Two folders that uniteFolders has joined since the record have given out their UIDs independently.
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
