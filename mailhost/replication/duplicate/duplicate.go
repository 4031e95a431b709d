// Package duplicate decides how to deduplicate a message that was delivered
// twice because of a failover. It does no I/O. The caller describes each stored
// instance of the message as an [Entry], and [ChooseStep] returns the next
// [Step] to apply.
//
// After a failover, mail that the newly active server is missing is resubmitted
// to it. When the old server returns, the user has an older and a newer
// delivery of the same message, and may have filed, flagged or deleted either
// one. Deduplication must preserve those changes.
//
// The last visible entry is removed only if the user deleted the other delivery
// before they could have seen both. A user who sees both and deletes one is
// just removing a duplicate, and wants to keep the message.
//
// The first matching rule applies:
//
//  1. Neither server has both deliveries. Keep the newer one, giving it the
//     older one's flags and folder. If the user deleted either, remove the
//     other too.
//  2. Both are visible in the same folder. Keep the older one if possible.
//     Being visible in different folders isn't enough, because one may be the
//     trash.
//  3. The user hasn't filed or deleted the older one since the newer one
//     arrived, though they may have before. Remove the newer one.
//
// The rules are ordered by strength of evidence. Rule 1 has proof that the user
// never saw both, so it can honor every action, but the next sync destroys that
// proof. Rule 2 needs no history, because the message remains visible in the
// folder. Rule 3 comes last because it relies on two servers' clocks and can
// remove the last visible entry.
//
// For example, with servers a and b:
//
//	older delivery                 newer delivery   rule   the user keeps
//	Archive on a                   INBOX on b       1      the newer one, in Archive
//	deleted on a                   INBOX on b       1      nothing
//	INBOX on both                  INBOX on both    2      the older one
//	deleted before newer arrived   INBOX on both    3      nothing
//	deleted after newer arrived    INBOX on both    none   the newer one
//	INBOX on both                  Trash on both    none   both
package duplicate

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Entry is one delivery of a message, in one folder on one server. It's either
// visible, deleted by the user, or deduplicated (deleted by us).
//
// Moving a message also leaves a tombstone in mail.ExpungedFolder, so a
// delivery that the user has moved has both a visible entry and a deleted one.
type Entry struct {
	Index int // for the caller's use; ignored by the rules

	// Server identifies the server. It's only compared for equality.
	Server      int
	Folder      string
	UID         int64
	IsTombstone bool   // Folder is mail.ExpungedFolder, rather than the folder that the message left
	Flags       string // space-separated flags and keywords

	Stamp    mail.Stamp // from the message's header; the same for all entries of one delivery
	Received int64      // delivery time, in Unix seconds
	Saved    int64      // when it entered this folder, in Unix seconds; may be too late, but never too early
}

// Step is one deduplication action. It removes duplicate entries while
// preserving the user's changes. A Step with no Losers does nothing.
type Step struct {
	Losers  Entries // entries to remove: tag with mail.DuplicateKeyword and move to mail.ExpungedFolder
	Keepers Entries // entries that stay and inherit the losers' flags; empty if the user deleted them
	Folder  string  // if set, move the keepers to this folder
}

// ChooseStep returns the next step for deduplicating a message, given all of
// its entries on both servers. The step has no Losers if there are no
// duplicates or no rule applies. Otherwise, the caller should apply it and call
// ChooseStep again with the updated entries.
func ChooseStep(all Entries) Step {
	older, newer := splitDeliveries(all)
	if len(older) == 0 || len(newer) == 0 {
		return Step{}
	}

	// Only remove an older delivery if there's just one. Suppose there are two,
	// and the user deleted the first as a duplicate of the second. If we
	// removed the second, a later step would see only the user's deletion, and
	// conclude that they had meant to delete the message itself.
	canRemoveOlder := !older.has(func(e Entry) bool { return e.Stamp != older[0].Stamp })

	// Rule 1: neither server has both deliveries.
	if !older.has(newer.hasServerOf) {
		if !canRemoveOlder {
			return Step{}
		}
		return chooseAcrossServers(older, newer)
	}

	// Rule 2: both are in the same folder. Prefer to remove the newer one, but
	// that isn't possible if it's in that folder on a server where the older
	// one isn't.
	if s := chooseInSameFolder(newer, older); s.Losers != nil {
		return s
	}
	if s := chooseInSameFolder(older, newer); s.Losers != nil && canRemoveOlder {
		return s
	}

	return chooseByTime(older, newer)
}

// splitDeliveries divides entries into older and newer deliveries, ignoring any
// delivery whose entries have all been deduplicated.
//
// Deliveries are ordered by Stamp.Activation. newer holds the latest delivery
// that has Stamp.Repeated set. older holds every delivery from an earlier
// activation, so two deliveries in the same activation are never compared. If
// no delivery has Stamp.Repeated set, older is empty.
func splitDeliveries(all Entries) (older, newer Entries) {
	var latest mail.Stamp
	hasRemainingEntry := map[mail.Stamp]bool{}
	for _, e := range all.without(Entry.IsDeduplicated) {
		hasRemainingEntry[e.Stamp] = true
		if e.Stamp.Repeated && e.Stamp.Activation > latest.Activation {
			latest = e.Stamp
		}
	}

	older = all.with(func(e Entry) bool { return hasRemainingEntry[e.Stamp] && e.Stamp.Activation < latest.Activation })
	newer = all.with(func(e Entry) bool { return e.Stamp == latest })
	return older, newer
}

// chooseAcrossServers implements rule 1, where the deliveries are on different
// servers. The user can't have seen both, so anything they did to one delivery
// was meant for the message as a whole.
func chooseAcrossServers(older, newer Entries) Step {
	losers, keepers := older.with(Entry.IsVisible), newer.with(Entry.IsVisible)
	// If the user deleted one delivery, remove the other too, unless their last
	// action was probably to keep it. They normally saw the older delivery
	// first. Moving or flagging the newer one therefore overrides a deletion of
	// the older, while deleting the newer one overrides whatever they did to
	// the older.
	if len(losers) == 0 {
		return Step{Losers: propagateDeletion(newer, older).without(Entry.isMovedOrFlagged)}
	}
	if len(keepers) == 0 {
		return Step{Losers: propagateDeletion(older, newer)}
	}

	// Both are visible. Keep the newer delivery, because it's on the server
	// that took over. Each step pairs one loser with a keeper, and a loser with
	// no counterpart stays.
	//
	// Entries in different folders can only be paired before any older entry
	// has been deduplicated. Suppose that both deliveries were in Archive. Once
	// the older entry is a tombstone, it no longer shows that folder, so its
	// keeper would seem to have no counterpart and be paired a second time.
	inSharedFolder := losers.with(keepers.hasFolderOf)
	onlyOld := losers.without(keepers.hasFolderOf).pickOne()
	onlyNew := keepers.without(losers.hasFolderOf).pickOne()
	areInDifferentFolders := len(onlyOld) > 0 && len(onlyNew) > 0
	if areInDifferentFolders && !older.has(Entry.IsDeduplicated) {
		oldEntry, newEntry := onlyOld[0], onlyNew[0]

		// Work out whether the user rescued a delivery, by moving it to INBOX
		// from a folder such as Junk where a Sieve rule filed both. A move
		// leaves a tombstone, so that's the case if the delivery in INBOX has
		// one and the other doesn't.
		onlyOldHasTombstone := older.has(Entry.isDeletedByUser) && !newer.has(Entry.isDeletedByUser)
		onlyNewHasTombstone := newer.has(Entry.isDeletedByUser) && !older.has(Entry.isDeletedByUser)
		isOldRescued := oldEntry.isInInbox() && onlyOldHasTombstone
		isNewRescued := newEntry.isInInbox() && onlyNewHasTombstone

		// The keeper should end up wherever the user put the message. Setting
		// Folder moves it to the older entry's folder. An entry in INBOX was
		// probably just delivered there, so the other folder wins unless the
		// INBOX entry was rescued.
		switch {
		case isNewRescued:
			return Step{Losers: onlyOld, Keepers: onlyNew}
		case newEntry.isInInbox() || isOldRescued:
			return Step{Losers: onlyOld, Keepers: onlyNew, Folder: oldEntry.Folder}
		case oldEntry.isInInbox():
			return Step{Losers: onlyOld, Keepers: onlyNew}
		case len(inSharedFolder) > 0:
			// Both deliveries are also in another folder together, so we take
			// these two entries to be extra copies that the user made. Keep
			// them, and pair up the ones in the shared folder below.
		case oldEntry.isMovedByUser() && !newEntry.isMovedByUser():
			// The user filed the older delivery, while the newer one was only
			// filed by a Sieve rule.
			return Step{Losers: onlyOld, Keepers: onlyNew, Folder: oldEntry.Folder}
		default:
			return Step{Losers: onlyOld, Keepers: onlyNew}
		}
	}

	inSharedFolder = inSharedFolder.pickOne()
	return Step{Losers: inSharedFolder, Keepers: keepers.with(inSharedFolder.hasFolderOf)}
}

// propagateDeletion is called when other, the message's other delivery, has no
// visible entries left. It returns the visible entry of delivery, if any, that
// should be removed because the user deleted other.
//
// Each deletion accounts for only one entry. For example, if the user deleted
// other once but copied delivery from INBOX to Archive, we remove the entry in
// INBOX and keep the copy.
func propagateDeletion(delivery, other Entries) Entries {
	// Each entry we've already deduplicated has used up one of other's deletions.
	if len(delivery.with(Entry.IsDeduplicated)) >= len(other.with(Entry.isDeletedByUser)) {
		return nil
	}

	// If we've deduplicated an entry of other, that entry was still visible, so
	// the user hadn't deleted the message. Their tombstone came from a move or
	// from deleting an extra copy, and the last visible entry must remain.
	visible := delivery.with(Entry.IsVisible)
	if len(visible) == 1 && other.has(Entry.IsDeduplicated) {
		return nil
	}
	return visible.pickOne()
}

// chooseInSameFolder implements rule 2. It looks for a folder in which both
// deliveries are visible, and returns a step that removes losers from it, or
// the zero Step if there's none. Every server that has the loser in that folder
// must also have the keeper there, because one server may not know about a
// deletion on the other yet.
func chooseInSameFolder(losers, keepers Entries) Step {
	losers, keepers = losers.with(Entry.IsVisible), keepers.with(Entry.IsVisible)
	for _, e := range losers {
		s := Step{Losers: losers.with(e.sharesFolder), Keepers: keepers.with(e.sharesFolder)}
		if len(s.Losers.without(s.Keepers.hasServerOf)) == 0 {
			return s
		}
	}
	return Step{}
}

// chooseByTime implements rule 3. It removes the newer delivery if the user
// hasn't moved or deleted the older one since the newer one arrived. Entries of
// the newer one that the user has moved or flagged are kept.
//
// Dovecot updates a message's save date whenever it moves to another folder,
// including the deleted-mail folder, so we check that every older entry was
// saved before the newer one arrived.
func chooseByTime(older, newer Entries) Step {
	predatesNewer := func(e Entry) bool {
		// Both servers may have e, under the same UID. Dovecot's save date can
		// be later than the actual move but never earlier, so an early date on
		// either is enough.
		return older.has(func(o Entry) bool {
			isSameEntry := o.sharesFolder(e) && o.UID == e.UID
			return isSameEntry && o.Saved < newer[0].Received
		})
	}

	// A user who saw both deliveries may have deleted the older one as a
	// duplicate, leaving the newer one as the last entry. Do nothing unless
	// every change to the older delivery provably predates the newer one, and
	// every server with the newer delivery also has the older. A deduplicated
	// entry proves nothing, because its save date reflects our move rather than
	// the user's.
	hasLateEntry := len(older.without(predatesNewer)) > 0
	hasUndatedChange := older.has(func(e Entry) bool {
		isMarkedDeleted := e.hasFlag(`\Deleted`) && !e.IsTombstone // there's no record of when a flag was set
		return e.IsDeduplicated() || isMarkedDeleted
	})
	isOlderWhereverNewerIs := len(newer.without(older.hasServerOf)) == 0
	mayHaveSeenBoth := hasLateEntry || hasUndatedChange
	if mayHaveSeenBoth || !isOlderWhereverNewerIs {
		return Step{}
	}
	return Step{Losers: newer.with(Entry.IsVisible).without(Entry.isMovedOrFlagged), Keepers: older.with(Entry.IsVisible)}
}

// IsVisible reports whether e is neither a tombstone nor flagged \Deleted.
func (e Entry) IsVisible() bool { return !e.IsTombstone && !e.hasFlag(`\Deleted`) }

// IsDeduplicated reports whether e was deleted by us rather than by the user.
func (e Entry) IsDeduplicated() bool { return !e.IsVisible() && e.hasFlag(mail.DuplicateKeyword) }

func (e Entry) hasFlag(flag string) bool  { return slices.Contains(strings.Fields(e.Flags), flag) }
func (e Entry) sharesFolder(o Entry) bool { return e.Folder == o.Folder }
func (e Entry) isInInbox() bool           { return e.Folder == "INBOX" }

// isDeletedByUser reports whether the user removed e from its folder, either by
// deleting it or by moving it elsewhere.
func (e Entry) isDeletedByUser() bool { return !e.IsVisible() && !e.hasFlag(mail.DuplicateKeyword) }

// isMovedByUser reports whether the user moved e into its folder, as opposed to
// it being delivered there. We infer that from a save date later than the
// delivery.
//
// That isn't reliable in INBOX, where replication assigns new UIDs and thereby
// resets the date. An entry in INBOX counts only if it has
// mail.DuplicateKeyword, which means that we removed it earlier and the user
// brought it back.
func (e Entry) isMovedByUser() bool {
	const maxSaveDelay = 1 // seconds that a delivery may take to save the message
	isSavedLater := e.Saved > e.Received+maxSaveDelay
	isDateReliable := !e.isInInbox() || e.hasFlag(mail.DuplicateKeyword)
	return isSavedLater && isDateReliable
}

// isMovedOrFlagged reports whether the user has shown interest in e by moving
// or flagging it.
func (e Entry) isMovedOrFlagged() bool { return e.isMovedByUser() || e.hasFlag(`\Flagged`) }

// Entries is a list of entries for the same message.
type Entries []Entry

func (list Entries) has(f func(Entry) bool) bool { return slices.ContainsFunc(list, f) }
func (list Entries) without(f func(Entry) bool) Entries {
	return slices.DeleteFunc(slices.Clone(list), f)
}

func (list Entries) with(f func(Entry) bool) Entries {
	return list.without(func(e Entry) bool { return !f(e) })
}

// pickOne returns a list of one entry, preferring one in INBOX. It returns an
// empty list if list is empty.
func (list Entries) pickOne() Entries {
	return append(list.with(Entry.isInInbox), list...)[:min(1, len(list))]
}

// hasFolderOf reports whether list has an entry in the same folder as e. It's
// used as a filter: a.with(b.hasFolderOf) is the entries of a that share a
// folder with an entry of b.
func (list Entries) hasFolderOf(e Entry) bool { return list.has(e.sharesFolder) }

// hasServerOf reports whether list has an entry on the same server as e.
func (list Entries) hasServerOf(e Entry) bool {
	return list.has(func(o Entry) bool { return o.Server == e.Server })
}
