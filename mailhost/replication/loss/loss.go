// Package loss distinguishes lost mail from deleted mail in a replicated
// mailbox. It does a three-way diff of the active server, the passive server
// and the checkpoint from their last verified sync, without any I/O. Describe
// the mailbox as a [Mailbox] and call [Mailbox.Classify] to get a [Verdict] for
// each [Entry].
//
// "doveadm sync" would mistake a lost file for a deletion and replicate it. But
// a real move or deletion always creates a new entry: either the message in its
// new folder, or a tombstone in a folder for deleted mail (Expunged if the user
// deleted it, or Removed if doveadm did). A message that disappears without a
// new entry was therefore lost. These examples each follow one message, shown
// as folder/UID:
//
//	checkpoint   active now   passive now   verdict
//	INBOX/2      Expunged/7   INBOX/2       OK: deleted by the user
//	INBOX/2      Archive/1    INBOX/2       OK: moved by the user
//	-            INBOX/3      -             OK: new mail, not yet synced
//	INBOX/2      -            INBOX/2       LostOnActive
//	INBOX/2      INBOX/2      -             LostOnPassive
//	INBOX/2      -            Removed/1     LostDuringSync
//	-            -            INBOX/3       OnlyOnPassive
package loss

// A Verdict is the conclusion drawn from one entry.
type Verdict int

// Possible verdicts.
const (
	OK               Verdict = iota
	LostOnActive             // the next sync would delete the passive server's entry too
	LostOnPassive            // a sync can't repair this, because UIDs are never reused
	LostDuringSync           // the active server lost the file while doveadm was running; only this tombstone remains
	OnlyOnPassive            // new mail that never reached the active server, for example after a failover
	RemovedOnPassive         // doveadm was run on the passive server; a merge would remove this entry too
	FiledOnPassive           // the message was moved or copied to this folder on the passive server only

	// revealsRestore is internal. It means that the passive server has the
	// entry in a folder that had been deleted, so that server must have been
	// restored from a backup. Classify never returns this verdict. It reports
	// LostOnActive instead, or OK if the active server's counters rule out a
	// loss.
	revealsRestore
)

// An Entry is one message in one folder on one server. It's either live or a
// tombstone.
type Entry struct {
	GUID      string // identifies the message across folders and servers
	Folder    string
	OnPassive bool

	IsUserTombstone bool // in Expunged: the user deleted or moved the message
	IsSyncTombstone bool // in Removed: doveadm deleted the message, usually during a sync

	OnBoth bool // the other server has it with the same folder and UID
	IsNew  bool // added to its folder after the checkpoint; estimated from the UIDs if there's no checkpoint
	// IsGapOnOther is set if the other server has moved past this entry's UID
	// but doesn't have the entry: say, this is UID 7, and the other server has
	// 8 but not 7. UIDs are copied in order, so the other server must once have
	// had the entry, even if IsNew is set.
	IsGapOnOther bool

	InDeletedFolder     bool // both servers deleted its folder before the checkpoint
	WasResubmitted      bool // the active server got this message again after a failover, under a different GUID
	PredatesPassiveRole bool // a sync tombstone that already existed when its server became passive
}

// A Mailbox describes the state of one mailbox on both servers.
type Mailbox struct {
	Entries []Entry // from both servers

	HasCheckpoint bool
	IsMerging     bool // a merge (two-way sync) is due or hasn't finished
	// WasInSync is set if the servers have been identical at some point since
	// their roles last changed.
	WasInSync bool
	// IsSuspended is set if replication of this mailbox has been suspended. The
	// admin may already have recovered some of the missing messages.
	IsSuspended bool

	// The remaining fields come from comparing each server's folder counters,
	// such as UIDNext, with the checkpoint.
	IsActiveBehind, IsPassiveBehind bool // a counter went backward, so the server was rolled back
	// IsActiveAccountedFor is set if the active server has gained at least one
	// tombstone for every message that has left its folders.
	IsActiveAccountedFor bool
}

// Classify returns a verdict for each of m.Entries, in order, and reports
// whether the passive server was rolled back.
func (m Mailbox) Classify() (verdicts []Verdict, isPassiveRolledBack bool) {
	isPassiveRolledBack = m.IsPassiveBehind
	idx := m.buildIndex()
	for _, e := range m.Entries {
		v := decide(m.rules(e, idx))
		if v == revealsRestore {
			// A deleted folder has come back, so the passive server was
			// restored from a backup. The message itself may still be a real
			// loss, since the user may have moved it elsewhere before deleting
			// the folder. Assume so for now, and let the loop below check that
			// against the active server's counters.
			v, isPassiveRolledBack = LostOnActive, true
		}
		verdicts = append(verdicts, v)
	}

	// Restoring the passive server from a backup brings back mail that the user
	// has since deleted, which looks like a loss on the active server. A real
	// loss would show up in the active server's counters, so clear those
	// verdicts if the counters are consistent. This needs a second pass,
	// because any entry might be the one that reveals the restore.
	isActiveConsistent := !m.IsActiveBehind && m.IsActiveAccountedFor
	for i, v := range verdicts {
		blamesActive := v == LostOnActive || v == LostDuringSync
		if blamesActive && isPassiveRolledBack && isActiveConsistent {
			verdicts[i] = OK
		}
	}
	return verdicts, isPassiveRolledBack
}

// A rule is one row of a decision table.
type rule struct {
	when bool
	then Verdict
}

// decide returns the verdict of the first matching rule, or OnlyOnPassive if
// there is none. That can only happen to an entry on the passive server. One on
// the active server is either a tombstone, which matches in step 2, or live,
// which matches in step 4 at the latest.
func decide(rules []rule) Verdict {
	for _, r := range rules {
		if r.when {
			return r.then
		}
	}
	return OnlyOnPassive
}

// rules returns the decision table for e, with the strongest evidence first. In
// it, "the other server" is the one that e isn't on.
func (m Mailbox) rules(e Entry, idx index) []rule {
	msg := idx.messages[e.GUID]
	other, lostOnOther := msg.passive, LostOnPassive
	if e.OnPassive {
		other, lostOnOther = msg.active, LostOnActive
	}
	isLiveOnPassive := e.OnPassive && e.isLive()

	// A new entry on the other server normally means that the user moved or
	// deleted the message there. An interrupted merge is the exception. Suppose
	// that the user moved the message to Archive on the server that's now
	// passive, and the merge copied only the move's tombstone:
	//
	//	passive: Expunged/7, Archive/1 (this is e)
	//	active:  Expunged/7
	//
	// The active server's new tombstone looks like a deletion, but e is really
	// still waiting to be merged. We can tell because both servers have that
	// tombstone. A real deletion would have left another one that only one
	// server has.
	awaitsMerge := m.IsMerging && isLiveOnPassive && e.IsNew
	isHalfMergedMove := awaitsMerge && msg.hasUserTombstoneOnBoth && !msg.hasUserTombstoneOnOne

	// An admin's recovery copies missing mail from the passive server to the
	// same folder on the active one, under a different UID. That copy may not
	// count as new, because a rolled-back server assigns UIDs from before the
	// checkpoint. So look for it by folder and GUID.
	isRecovered := m.IsSuspended && isLiveOnPassive && idx.isOnlyOnActive[e.placement()]

	// Anything that doveadm did while the passive server was active has been
	// replicated by the time the servers are in sync. After that, our syncs
	// only remove mail that has left its folder on the active server, or that
	// they renumber or move to Expunged.
	wasOnPassive := !e.OnPassive && !e.IsSyncTombstone && (!e.IsNew || e.IsGapOnOther && !other.isLive)
	isRemovedByAdmin := m.WasInSync && wasOnPassive && other.hasNewSyncTombstone && !other.hasNewUserTombstone

	return []rule{
		// Step 1: The other server accounts for the message. It has the same
		// entry, or has moved, deleted or recovered it. These rules must come
		// first, because an ordinary deletion also matches the rules for a
		// loss.
		{when: e.OnBoth, then: OK},
		{when: isRemovedByAdmin, then: RemovedOnPassive},
		{when: other.hasNewEntry && !isHalfMergedMove, then: OK},
		{when: isRecovered, then: OK},

		// Step 2: Each server expires tombstones independently, so they must
		// not reach step 3, where a missing one would count as a loss. Check
		// for the one exception first: a tombstone may be all that a sync left
		// of a lost message.
		{when: m.isUnexplainedDeletion(e, msg), then: LostDuringSync},
		{when: !e.isLive(), then: OK},

		// Step 3: The other server used to have the entry, and nothing explains
		// why it's gone. We know that it had the entry if the entry predates
		// the checkpoint or left a gap in the UIDs. Check for a deleted folder
		// first, because that also reveals a restore, which may rule out a loss
		// on the active server.
		{when: e.OnPassive && e.InDeletedFolder, then: revealsRestore},
		{when: !e.IsNew, then: lostOnOther},
		{when: e.IsGapOnOther, then: lostOnOther},

		// Step 4: The entry was never synced, which is harmless as long as the
		// active server has the message. This is weak evidence, so it comes
		// last. If it came earlier, it would hide every loss on the passive
		// server. It would also hide a loss on the active server when the
		// message is in two folders and only one entry is lost.
		{when: e.OnPassive && m.HasCheckpoint && other.isLive && !other.hasNewEntry, then: FiledOnPassive},
		{when: msg.active.isLive, then: OK},
		{when: e.WasResubmitted, then: OK},
	}
}

// isUnexplainedDeletion reports whether e is the tombstone of a message that a
// sync removed from the passive server even though the user never deleted it.
func (m Mailbox) isUnexplainedDeletion(e Entry, msg message) bool {
	switch {
	case !e.OnPassive, !e.IsSyncTombstone:
		return false
	case !m.HasCheckpoint, !e.IsNew, e.PredatesPassiveRole:
		// There's no evidence that a sync since the checkpoint created this
		// tombstone. It could be from a manual "doveadm expunge".
		return false
	case msg.active.isLive, msg.passive.isLive, msg.hasUserTombstoneOnOne:
		// The sync replicated a real move or deletion. A user tombstone that
		// both servers have doesn't count, because it may be left over from an
		// earlier move. If it were new on the active server, e would already
		// have matched in step 1.
		return false
	case msg.active.hasTombstone && m.IsActiveAccountedFor:
		// The active server has a tombstone too and isn't missing any mail, so the
		// user deleted the message before the checkpoint. The deletion was only
		// replayed later, by someone running "doveadm backup".
		return false
	}
	return true
}

func (e Entry) isLive() bool { return !e.IsUserTombstone && !e.IsSyncTombstone }

// A placement identifies a message in a folder, regardless of its UID.
type placement struct{ folder, guid string }

func (e Entry) placement() placement { return placement{folder: e.Folder, guid: e.GUID} }

// An index holds the facts that span multiple entries.
type index struct {
	messages map[string]message // by GUID
	// isOnlyOnActive holds the active server's entries that the passive server
	// doesn't have under the same UID, other than user tombstones. It's used to
	// find recovered messages.
	isOnlyOnActive map[placement]bool
}

// A message summarizes all entries with the same GUID.
type message struct {
	active, passive struct{ isLive, hasTombstone, hasNewEntry, hasNewSyncTombstone, hasNewUserTombstone bool }

	// Whether the message has a user tombstone that both servers have, and
	// whether it has one that only one server has.
	hasUserTombstoneOnBoth, hasUserTombstoneOnOne bool
}

func (m Mailbox) buildIndex() index {
	// An interrupted recovery may have restored a message to only one of its
	// folders. That entry isn't evidence that the user moved it out of the rest.
	mayBeRestored := map[placement]bool{}
	for _, e := range m.Entries {
		if m.IsSuspended && e.OnPassive && e.isLive() && !e.OnBoth {
			mayBeRestored[e.placement()] = true
		}
	}

	idx := index{messages: map[string]message{}, isOnlyOnActive: map[placement]bool{}}
	for _, e := range m.Entries {
		msg := idx.messages[e.GUID]
		server := &msg.active
		if e.OnPassive {
			server = &msg.passive
		}

		if e.isLive() {
			server.isLive = true
		} else {
			server.hasTombstone = true
		}
		if e.IsNew && (e.OnPassive || !mayBeRestored[e.placement()]) {
			server.hasNewEntry = true
			server.hasNewSyncTombstone = server.hasNewSyncTombstone || e.IsSyncTombstone
			server.hasNewUserTombstone = server.hasNewUserTombstone || e.IsUserTombstone
		}

		switch {
		case e.IsUserTombstone && e.OnBoth:
			msg.hasUserTombstoneOnBoth = true
		case e.IsUserTombstone:
			msg.hasUserTombstoneOnOne = true
		case !e.OnPassive && !e.OnBoth:
			idx.isOnlyOnActive[e.placement()] = true
		}
		idx.messages[e.GUID] = msg
	}
	return idx
}
