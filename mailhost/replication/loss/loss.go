// Package loss tells lost mail from deleted mail by a three-way diff of one mailbox: the active server, the passive server, and
// the checkpoint of their last verified sync. It does no I/O.
//
// "doveadm sync" takes a lost file for a deletion, and would replicate it. But each real deletion or move leaves a new entry: the
// message in its new folder, or a tombstone in a folder for deleted mail. So a message that is gone without a new entry was lost.
// In these cases, INBOX/2 is one message with its folder and UID:
//
//	checkpoint   active now   passive now   verdict
//	INBOX/2      Expunged/7   INBOX/2       OK: the user has deleted it
//	INBOX/2      Archive/1    INBOX/2       OK: the user has moved it
//	-            INBOX/3      -             OK: new mail, which the next sync copies
//	INBOX/2      -            INBOX/2       LostOnActive
//	INBOX/2      INBOX/2      -             LostOnPassive
//	INBOX/2      -            Removed/1     LostDuringSync
//	-            -            INBOX/3       OnlyOnPassive
package loss

// Verdict is what one entry proves.
type Verdict int

// The verdicts.
const (
	OK             Verdict = iota
	LostOnActive           // the next sync would delete this entry too
	LostOnPassive          // a sync cannot repair this, because a folder never reuses a UID
	LostDuringSync         // the active server has lost the file while doveadm ran, so only this tombstone is left
	OnlyOnPassive          // the servers have diverged, as after a failover

	resurrected // a backup has brought a deleted folder back; Classify turns this into OK or LostOnActive
)

// Entry is one message in one folder of one server. It is live unless it is a tombstone.
type Entry struct {
	GUID      string // identifies the message in all folders and on both servers
	Folder    string
	OnPassive bool

	IsUserTombstone bool // it is in Expunged, because the user has deleted or moved the message
	IsSyncTombstone bool // it is in Removed, because doveadm has deleted the message, usually in a sync

	OnBoth bool // the other server has it in the same folder, with the same UID
	IsNew  bool // it has come into its folder after the checkpoint
	HasGap bool // the other server has given out its UID, so a sync has copied it, even if that has left no checkpoint

	InDeletedFolder bool // both servers had deleted its folder before the checkpoint
	WasResubmitted  bool // the Safety Net has sent it to the active server again, where it has another GUID
	PredatesRole    bool // it is a sync tombstone from before its server became passive
}

// Mailbox is the input of Classify.
type Mailbox struct {
	Entries []Entry // of both servers

	HasCheckpoint bool
	IsMerging     bool // a two-way sync has begun, and has not finished
	IsSuspended   bool // replication waits for an administrator, whose recovery may have been interrupted

	// These facts come from the counters of the folders.
	IsActiveBehind, IsPassiveBehind bool // a counter has fallen, so the server was rolled back
	ActiveAddsUp                    bool // the active server has a tombstone for each message that has left a folder
}

// Classify returns a verdict for each entry, in the order of m.Entries, and reports whether the passive server was rolled back.
func (m Mailbox) Classify() (verdicts []Verdict, isPassiveRolledBack bool) {
	isPassiveRolledBack = m.IsPassiveBehind
	x := buildIndex(m.Entries)
	for _, e := range m.Entries {
		v := decide(m.listRules(e, x))
		if v == resurrected {
			// The message counts as lost too, because the user may have moved it before deleting its folder.
			v, isPassiveRolledBack = LostOnActive, true
		}
		verdicts = append(verdicts, v)
	}

	// A backup brings back mail that the user has deleted since, which looks like a loss on the active server. But a real loss
	// would show in the counters of that server. This rule comes last, because any entry may be the one that reveals the backup.
	isActiveSound := !m.IsActiveBehind && m.ActiveAddsUp
	for i, v := range verdicts {
		blamesActive := v == LostOnActive || v == LostDuringSync
		if blamesActive && isPassiveRolledBack && isActiveSound {
			verdicts[i] = OK
		}
	}
	return verdicts, isPassiveRolledBack
}

// rule is one row of a decision table.
type rule struct {
	when bool
	then Verdict
}

// decide returns the verdict of the first rule that applies. An entry that no rule explains is new mail of the passive server.
func decide(rules []rule) Verdict {
	for _, r := range rules {
		if r.when {
			return r.then
		}
	}
	return OnlyOnPassive
}

// listRules returns the decision table for an entry. Its order is that of the strength of the evidence.
func (m Mailbox) listRules(e Entry, x index) []rule {
	msg := x.messages[e.GUID]
	other, lostOnOther := msg.passive, LostOnPassive
	if e.OnPassive {
		other, lostOnOther = msg.active, LostOnActive
	}
	isLiveOnPassive := e.OnPassive && e.isLive()

	// An interrupted merge can replicate the tombstone of a move, but not the moved message. That must not pass for a deletion,
	// which would have left a further tombstone that only one server has.
	awaitsMerge := m.IsMerging && isLiveOnPassive && e.IsNew
	isHalfMerged := awaitsMerge && msg.hasSyncedUserTombstone && !msg.hasUnsyncedUserTombstone

	// The entry that a recovery has made can look old, because a server that was rolled back gives out old UIDs.
	isRecovered := m.IsSuspended && isLiveOnPassive && x.isOnlyOnActive[e.filing()]

	return []rule{
		// 1. The other server accounts for the message: it has the entry, or has moved, deleted or recovered it. These rules come
		// first, because each ordinary deletion also fits the rules for a loss.
		{when: e.OnBoth, then: OK},
		{when: other.hasNewEntry && !isHalfMerged, then: OK},
		{when: isRecovered, then: OK},

		// 2. Tombstones expire on each server by itself, so they must not reach step 3, where a missing one would count as a loss.
		// The exception precedes that excuse: a tombstone may be all that a sync has left of a lost message.
		{when: m.isDeletedWithoutCause(e, msg), then: LostDuringSync},
		{when: !e.isLive(), then: OK},

		// 3. The other server once had the entry, and nothing explains why it is gone. A deleted folder goes first, because its
		// verdict says more: it also reveals a backup, which may clear the active server.
		{when: e.OnPassive && e.InDeletedFolder, then: resurrected},
		{when: !e.IsNew, then: lostOnOther},
		{when: e.HasGap, then: lostOnOther},

		// 4. The entry was never synced, which is harmless if the user has the message on the active server. This weak excuse comes
		// last, because it would hide the loss of a message that is in two folders, and each loss on the passive server.
		{when: msg.active.isLive, then: OK},
		{when: e.WasResubmitted, then: OK},
	}
}

// isDeletedWithoutCause reports whether e is the tombstone of a message that a sync has deleted from the passive server, although
// the user has not deleted it.
func (m Mailbox) isDeletedWithoutCause(e Entry, msg message) bool {
	switch {
	case !e.OnPassive, !e.IsSyncTombstone:
		return false
	case !m.HasCheckpoint, !e.IsNew, e.PredatesRole:
		// Nothing shows that a sync since the checkpoint has made it. The site may have run "doveadm expunge".
		return false
	case msg.active.isLive, msg.passive.isLive, msg.hasUnsyncedUserTombstone:
		// The sync has replicated a move or a deletion.
		return false
	case msg.active.hasTombstone && m.ActiveAddsUp:
		// The user has deleted the message before the checkpoint. "doveadm backup" replays such deletions.
		return false
	}
	return true
}

func (e Entry) isLive() bool { return !e.IsUserTombstone && !e.IsSyncTombstone }

// filing is a message in a folder, whatever its UID.
type filing struct{ folder, guid string }

func (e Entry) filing() filing { return filing{folder: e.Folder, guid: e.GUID} }

// index has the facts that need more than one entry.
type index struct {
	messages       map[string]message // by GUID
	isOnlyOnActive map[filing]bool
}

// message sums up the entries with one GUID. An entry is synced if both servers have it.
type message struct {
	active, passive struct{ isLive, hasTombstone, hasNewEntry bool }

	hasSyncedUserTombstone, hasUnsyncedUserTombstone bool
}

func buildIndex(entries []Entry) index {
	x := index{messages: map[string]message{}, isOnlyOnActive: map[filing]bool{}}
	for _, e := range entries {
		msg := x.messages[e.GUID]
		server := &msg.active
		if e.OnPassive {
			server = &msg.passive
		}

		if e.isLive() {
			server.isLive = true
		} else {
			server.hasTombstone = true
		}
		if e.IsNew {
			server.hasNewEntry = true
		}

		switch {
		case e.IsUserTombstone && e.OnBoth:
			msg.hasSyncedUserTombstone = true
		case e.IsUserTombstone:
			msg.hasUnsyncedUserTombstone = true
		case !e.OnPassive && !e.OnBoth:
			x.isOnlyOnActive[e.filing()] = true
		}
		x.messages[e.GUID] = msg
	}
	return x
}
