// Package duplicate decides how to deduplicate a message that a failover has delivered twice. It does no I/O.
//
// Mail that the new server lacks is delivered to it again. When the old server returns, the user has an older and a newer
// delivery, and may have filed, flagged or deleted either. That work must survive.
//
// Invariant: the last visible entry goes only if the user has deleted the other delivery before both could be seen. A user who
// sees both deletes one as a duplicate, and wants to keep the message. The first of these rules that applies decides:
//
//  1. No server has both deliveries. The newer one stays, and gets the flags and the folder of the older one. If the user has
//     deleted one, the other goes too.
//  2. Both are visible in one folder. The older one stays if possible. Another folder is not enough, because it may be the trash.
//  3. The user had filed or deleted the older one before the newer one arrived. The newer one goes.
//
// The order is that of the strength of the evidence. Rule 1 has proof that the user has never seen both, so it can honour each
// action, but the next sync destroys that proof. Rule 2 needs no history, because the folder still shows the message afterwards.
// Rule 3 comes last, because it relies on the clocks of two servers, and can remove the last visible entry.
//
//	older delivery                   newer delivery   rule   the user keeps
//	Archive on a                     INBOX on b       1      the newer one, in Archive
//	deleted on a                     INBOX on b       1      nothing
//	INBOX on both                    INBOX on both    2      the older one
//	deleted before the newer came    INBOX on both    3      nothing
//	deleted after the newer came     INBOX on both    none   the newer one
//	INBOX on both                    Trash on both    none   both
package duplicate

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Entry is one delivery in one folder of one server. It is visible, deleted by the user, or deduplicated by us.
type Entry struct {
	Index int // lets the caller find the entry again; the rules ignore it

	Server      int
	Folder      string
	UID         int64
	IsTombstone bool   // the folder is mail.ExpungedFolder
	Flags       string // with keywords, separated by spaces

	Stamp    mail.Stamp // identifies the delivery
	Received int64      // when it was delivered, in Unix time
	Saved    int64      // when it came into this folder, or later
}

// Step deduplicates a message in one folder, and keeps what the user has done to it.
type Step struct {
	Losers  Entries // get mail.DuplicateKeyword, and go to mail.ExpungedFolder
	Keepers Entries // get the flags of the losers; empty if the user has deleted them
	Folder  string  // if it is not empty, the keepers move there
}

// ChooseStep decides what to do next with the stored entries of one message. It returns the zero step
// if there are no duplicates, or if no rule applies. The caller takes the step, and asks again.
func ChooseStep(all Entries) Step {
	older, newer := splitDeliveries(all)
	if len(older) == 0 || len(newer) == 0 {
		return Step{}
	}

	// Of several older deliveries, the user may have deleted one as a duplicate of the next. If we
	// deduplicated the next, that deletion would look as if it had been meant for the message itself.
	olderMayGo := !older.has(func(e Entry) bool { return e.Stamp != older[0].Stamp })

	// Rule 1: no server has both deliveries.
	if !older.has(newer.hasServerOf) {
		if !olderMayGo {
			return Step{}
		}
		return chooseWhileApart(older, newer)
	}

	// Rule 2: both are in one folder.
	if s := chooseInSameFolder(newer, older); s.Losers != nil {
		return s
	}
	if s := chooseInSameFolder(older, newer); s.Losers != nil && olderMayGo {
		return s
	}

	// Rule 3: the user has dealt with the older delivery before the newer one arrived.
	return chooseByTime(older, newer)
}

// splitDeliveries returns as newer the entries of the latest delivery whose stamp is marked as repeated, that
// is, as mail that the mailbox may have had. older are the entries from earlier activations: the activation
// number grows with each failover. Deliveries that were deduplicated completely are left out.
func splitDeliveries(all Entries) (older, newer Entries) {
	var latest mail.Stamp
	remains := map[mail.Stamp]bool{}
	for _, e := range all.without(Entry.IsDeduplicated) {
		remains[e.Stamp] = true
		if e.Stamp.Repeated && e.Stamp.Activation > latest.Activation {
			latest = e.Stamp
		}
	}

	older = all.with(func(e Entry) bool { return remains[e.Stamp] && e.Stamp.Activation < latest.Activation })
	newer = all.with(func(e Entry) bool { return e.Stamp == latest })
	return older, newer
}

// chooseWhileApart handles deliveries of which each server has only one. The user cannot have seen both,
// so whatever the user has done to a delivery was meant for the message.
func chooseWhileApart(older, newer Entries) Step {
	losers, keepers := older.with(Entry.IsVisible), newer.with(Entry.IsVisible)
	if len(losers) == 0 { // the older delivery is deleted; a newer one that the user has moved or flagged stays anyway
		return Step{Losers: findDeletedToo(newer, older).without(Entry.isWanted)}
	}
	if len(keepers) == 0 { // the newer delivery is deleted
		return Step{Losers: findDeletedToo(older, newer)}
	}

	// The newer delivery stays, because it is on the server that the users work on. Entries in different
	// folders are paired first, because a delivery that was deduplicated no longer shows where it was.
	shared := losers.with(keepers.hasFolderOf)
	onlyOld := losers.without(keepers.hasFolderOf).pickOne()
	onlyNew := keepers.without(losers.hasFolderOf).pickOne()
	areInDifferentFolders := len(onlyOld) > 0 && len(onlyNew) > 0
	if areInDifferentFolders && !older.has(Entry.IsDeduplicated) {
		oldEntry, newEntry := onlyOld[0], onlyNew[0]

		// A move by IMAP leaves a tombstone in Expunged. This shows that the user has fetched a delivery
		// into INBOX from a folder such as Junk, where a rule has put the other delivery.
		isOnlyOldMoved := older.has(Entry.isDeleted) && !newer.has(Entry.isDeleted)
		isOnlyNewMoved := newer.has(Entry.isDeleted) && !older.has(Entry.isDeleted)
		isOldRescued := oldEntry.isInInbox() && isOnlyOldMoved
		isNewRescued := newEntry.isInInbox() && isOnlyNewMoved

		// The remaining delivery belongs where the user has put one of them. A delivery in INBOX was probably just
		// delivered there, so the other folder wins, unless that delivery was rescued.
		switch {
		case isNewRescued:
			return Step{Losers: onlyOld, Keepers: onlyNew}
		case newEntry.isInInbox() || isOldRescued:
			return Step{Losers: onlyOld, Keepers: onlyNew, Folder: oldEntry.Folder}
		case oldEntry.isInInbox():
			return Step{Losers: onlyOld, Keepers: onlyNew}
		case len(shared) > 0:
			// The deliveries also share a folder, so the user has made both of these entries. They stay, and the
			// deliveries in the shared folder are paired below.
		case oldEntry.isMoved() && !newEntry.isMoved():
			// The user has filed the older delivery, and only a rule has filed the newer one.
			return Step{Losers: onlyOld, Keepers: onlyNew, Folder: oldEntry.Folder}
		default:
			return Step{Losers: onlyOld, Keepers: onlyNew}
		}
	}

	shared = shared.pickOne()
	return Step{Losers: shared, Keepers: keepers.with(shared.hasFolderOf)}
}

// findDeletedToo returns a visible entry of a delivery whose duplicate the user has deleted, or none. A deletion
// stands for only one entry, so that further entries which the user has made stay.
func findDeletedToo(delivery, other Entries) Entries {
	// Each entry that we have deduplicated has used up one deletion of the other delivery.
	if len(delivery.with(Entry.IsDeduplicated)) >= len(other.with(Entry.isDeleted)) {
		return nil
	}

	// If we have deduplicated an entry of the other delivery, the user had kept that entry. The deletion was then
	// only a part of a move, or concerned an additional entry, so the last visible entry must stay.
	visible := delivery.with(Entry.IsVisible)
	if len(visible) == 1 && other.has(Entry.IsDeduplicated) {
		return nil
	}
	return visible.pickOne()
}

// chooseInSameFolder removes a delivery from a folder that also shows its duplicate. This must be so on
// each server that has the loser there, because the other server may not know of a deletion yet.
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

// chooseByTime removes the newer delivery if the user had filed or deleted the older one before the newer one arrived.
// Dovecot renews the date of saving when a message moves to another folder, also to the folder for deleted mail.
// So if all entries of the older delivery have an earlier date, the user has not touched them since both could be seen.
func chooseByTime(older, newer Entries) Step {
	isEarly := func(e Entry) bool {
		// Dovecot's date of saving can be too late, but not too early, so one server's word is enough.
		return older.has(func(o Entry) bool {
			isSameEntry := o.sharesFolder(e) && o.UID == e.UID
			return isSameEntry && o.Saved < newer[0].Received
		})
	}

	// A user who has seen both deliveries may have deleted the older one as a duplicate. The newer one would then be the last entry.
	// So both stay unless each change of the older delivery has a date before the arrival, on each server that has the newer one.
	hasLateEntry := len(older.without(isEarly)) > 0
	hasUndatedChange := older.has(func(e Entry) bool {
		isOnlyMarked := e.hasFlag(`\Deleted`) && !e.IsTombstone // a flag has no date
		return e.IsDeduplicated() || isOnlyMarked
	})
	isKnownEverywhere := len(newer.without(older.hasServerOf)) == 0
	mayHaveSeenBoth := hasLateEntry || hasUndatedChange
	if mayHaveSeenBoth || !isKnownEverywhere {
		return Step{}
	}
	return Step{Losers: newer.with(Entry.IsVisible).without(Entry.isWanted), Keepers: older.with(Entry.IsVisible)}
}

// IsVisible reports whether the user sees the entry as mail that is not deleted.
func (e Entry) IsVisible() bool { return !e.IsTombstone && !e.hasFlag(`\Deleted`) }

// IsDeduplicated reports whether we, and not the user, have deleted the entry.
func (e Entry) IsDeduplicated() bool { return !e.IsVisible() && e.hasFlag(mail.DuplicateKeyword) }

func (e Entry) hasFlag(flag string) bool  { return slices.Contains(strings.Fields(e.Flags), flag) }
func (e Entry) sharesFolder(o Entry) bool { return e.Folder == o.Folder }
func (e Entry) isInInbox() bool           { return e.Folder == "INBOX" }
func (e Entry) isDeleted() bool           { return !e.IsVisible() && !e.hasFlag(mail.DuplicateKeyword) }

// isMoved reports whether the user, and not the delivery, has put the message into its folder. The sign is
// a date of saving after the delivery. In INBOX this is not enough, because the synchronization gives messages
// new UIDs there, which also renews the date. So in INBOX only a delivery counts that we had deduplicated before.
func (e Entry) isMoved() bool {
	const deliveryTime = 1 // second
	isSavedLater := e.Saved > e.Received+deliveryTime
	isDateCredible := !e.isInInbox() || e.hasFlag(mail.DuplicateKeyword)
	return isSavedLater && isDateCredible
}

// isWanted reports whether the user has shown that the message is wanted where it is.
func (e Entry) isWanted() bool { return e.isMoved() || e.hasFlag(`\Flagged`) }

// Entries is a list of entries of one message.
type Entries []Entry

func (list Entries) has(f func(Entry) bool) bool { return slices.ContainsFunc(list, f) }
func (list Entries) without(f func(Entry) bool) Entries {
	return slices.DeleteFunc(slices.Clone(list), f)
}

func (list Entries) with(f func(Entry) bool) Entries {
	return list.without(func(e Entry) bool { return !f(e) })
}

// pickOne returns at most one entry, and prefers the one in INBOX.
func (list Entries) pickOne() Entries {
	return append(list.with(Entry.isInInbox), list...)[:min(1, len(list))]
}

func (list Entries) hasFolderOf(e Entry) bool { return list.has(e.sharesFolder) }

func (list Entries) hasServerOf(e Entry) bool {
	return list.has(func(o Entry) bool { return o.Server == e.Server })
}
