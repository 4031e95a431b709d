package pair

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// This file removes the duplicates that a failover causes. Mail that the new server lacks is delivered
// to it again. When the old server returns, the user has two deliveries of such a message: twins. Their
// stamps (a header field) have the same queue id, and the newer twin has a higher activation number. That number
// rises with each failover.
//
// One twin is "put away": it gets mail.TwinKeyword and moves to the folder for deleted mail. The user
// may have filed, flagged or deleted either twin, and that must survive. Above all, the last visible
// copy may go only if the user has deleted its twin before both could be seen, because a user who sees
// both deletes one as a duplicate. In doubt, both stay.
//
// A delivery can have several copies: on both servers (the sides), and in several folders. A copy is visible,
// put away by us, or deleted by the user. The first of these rules that applies decides:
//
//  1. No server has both twins. The newer one stays, and gets the flags and the folder of the older one. If the
//     user has deleted one twin, the other goes too (chooseWhileApart).
//  2. Both are visible in one folder. The older one stays if possible (chooseInSameFolder).
//  3. The user had filed or deleted the older twin before the newer one arrived. The newer one goes (chooseByTime).
//
// A twin in another folder is no reason by itself, because that folder may be the trash.

// step puts away a twin in one folder, and keeps what the user has done to it.
type step struct {
	loser  copies // go to mail.ExpungedFolder
	keeper copies // get the flags of the loser; empty if the user has deleted them
	folder string // if it is not empty, the keeper moves there
}

// chooseStep decides what to do next with the stored copies of one message. It returns the zero step
// if there are no twins, or if it is in doubt. DESIGN.md explains the rules.
func chooseStep(all copies) step {
	older, newer := splitDeliveries(all)
	if len(older) == 0 || len(newer) == 0 {
		return step{}
	}

	// Of several older deliveries, the user may have deleted one as a duplicate of the next. If we put
	// away the next, that deletion would look as if it had been meant for the message itself.
	olderMayGo := !older.has(func(m message) bool { return m.stamp != older[0].stamp })

	// Rule 1: no server has both twins.
	if !older.has(newer.hasSideOf) {
		if !olderMayGo {
			return step{}
		}
		return chooseWhileApart(older, newer)
	}

	// Rule 2: both are in one folder.
	if s := chooseInSameFolder(newer, older); s.loser != nil {
		return s
	}
	if s := chooseInSameFolder(older, newer); s.loser != nil && olderMayGo {
		return s
	}

	// Rule 3: the user has dealt with the older twin before the newer one arrived.
	return chooseByTime(older, newer)
}

// splitDeliveries returns as newer the copies of the latest delivery whose stamp is marked as repeated, that
// is, as mail that the mailbox may have had. older are the copies from earlier activations: the activation
// number grows with each failover. Deliveries that were put away completely are left out.
func splitDeliveries(all copies) (older, newer copies) {
	var latest mail.Stamp
	remains := map[mail.Stamp]bool{}
	for _, m := range all.without(message.isPutAway) {
		remains[m.stamp] = true
		if m.stamp.Repeated && m.stamp.Activation > latest.Activation {
			latest = m.stamp
		}
	}

	older = all.with(func(m message) bool { return remains[m.stamp] && m.stamp.Activation < latest.Activation })
	newer = all.with(func(m message) bool { return m.stamp == latest })
	return older, newer
}

// chooseWhileApart handles twins of which each server has only one. The user cannot have seen both,
// so whatever the user has done to a twin was meant for the message.
func chooseWhileApart(older, newer copies) step {
	losers, keepers := older.with(message.isVisible), newer.with(message.isVisible)
	if len(losers) == 0 { // the older twin is deleted; a newer one that the user has moved or flagged stays anyway
		return step{loser: findDeletedToo(newer, older).without(message.isClaimed)}
	}
	if len(keepers) == 0 { // the newer twin is deleted
		return step{loser: findDeletedToo(older, newer)}
	}

	// The newer twin stays, because it is on the server that the users work on. Copies in different
	// folders are paired first, because a twin that was put away no longer shows where it was.
	shared := losers.with(keepers.hasFolderOf)
	onlyOld := losers.without(keepers.hasFolderOf).pickOne()
	onlyNew := keepers.without(losers.hasFolderOf).pickOne()
	areInDifferentFolders := len(onlyOld) > 0 && len(onlyNew) > 0
	if areInDifferentFolders && !older.has(message.isPutAway) {
		oldCopy, newCopy := onlyOld[0], onlyNew[0]

		// A move by IMAP leaves a copy in Expunged. This shows that the user has fetched a twin
		// into INBOX from a folder such as Junk, where a rule has put the other twin.
		isOnlyOldMoved := older.has(message.isDeleted) && !newer.has(message.isDeleted)
		isOnlyNewMoved := newer.has(message.isDeleted) && !older.has(message.isDeleted)
		isOldRescued := oldCopy.isInInbox() && isOnlyOldMoved
		isNewRescued := newCopy.isInInbox() && isOnlyNewMoved

		// The remaining twin belongs where the user has put one of them. A twin in INBOX was probably just
		// delivered there, so the other folder wins, unless that twin was rescued.
		switch {
		case isNewRescued:
			return step{loser: onlyOld, keeper: onlyNew}
		case newCopy.isInInbox() || isOldRescued:
			return step{loser: onlyOld, keeper: onlyNew, folder: oldCopy.Folder}
		case oldCopy.isInInbox():
			return step{loser: onlyOld, keeper: onlyNew}
		case len(shared) > 0:
			// The twins also share a folder, so the user has made both of these copies. They stay, and the
			// twins in the shared folder are paired below.
		case oldCopy.isMoved() && !newCopy.isMoved():
			// The user has filed the older twin, and only a rule has filed the newer one.
			return step{loser: onlyOld, keeper: onlyNew, folder: oldCopy.Folder}
		default:
			return step{loser: onlyOld, keeper: onlyNew}
		}
	}

	shared = shared.pickOne()
	return step{loser: shared, keeper: keepers.with(shared.hasFolderOf)}
}

// findDeletedToo returns a visible copy of a delivery whose twin the user has deleted, or none. A deletion
// stands for only one copy, so that further copies which the user has made stay.
func findDeletedToo(delivery, twin copies) copies {
	// Each copy that we have put away has used up one deletion of the twin.
	if len(delivery.with(message.isPutAway)) >= len(twin.with(message.isDeleted)) {
		return nil
	}

	// If we have put a copy of the twin away, the user had kept that copy. The deletion was then
	// only a part of a move, or concerned an additional copy, so the last visible copy must stay.
	visible := delivery.with(message.isVisible)
	if len(visible) == 1 && twin.has(message.isPutAway) {
		return nil
	}
	return visible.pickOne()
}

// chooseInSameFolder puts a delivery away from a folder that also shows its twin. This must be so on
// each server that has the loser there, because the other server may not know of a deletion yet.
func chooseInSameFolder(losers, keepers copies) step {
	losers, keepers = losers.with(message.isVisible), keepers.with(message.isVisible)
	for _, m := range losers {
		s := step{loser: losers.with(m.sharesFolder), keeper: keepers.with(m.sharesFolder)}
		if len(s.loser.without(s.keeper.hasSideOf)) == 0 {
			return s
		}
	}
	return step{}
}

// chooseByTime puts the newer twin away if the user had filed or deleted the older one before the newer one arrived.
// Dovecot renews the date of saving when a message moves to another folder, also to the folder for deleted mail.
// So if all copies of the older twin have an earlier date, the user has not touched them since both could be seen.
func chooseByTime(older, newer copies) step {
	isEarly := func(m message) bool {
		// Dovecot's date of saving can be too late, but not too early, so one server's word is enough.
		return older.has(func(o message) bool {
			isSameCopy := o.sharesFolder(m) && o.UID == m.UID
			return isSameCopy && o.Saved < newer[0].Received
		})
	}

	// A user who has seen both twins may have deleted the older one as a duplicate. The newer one would then be the last copy.
	// So both stay unless each change of the older twin has a date before the arrival, on each server that has the newer one.
	hasLateCopy := len(older.without(isEarly)) > 0
	hasUndatedChange := older.has(func(m message) bool {
		isOnlyMarked := m.hasFlag(`\Deleted`) && !m.isExpunged // a flag has no date
		return m.isPutAway() || isOnlyMarked
	})
	isKnownEverywhere := len(newer.without(older.hasSideOf)) == 0
	mayHaveSeenBoth := hasLateCopy || hasUndatedChange
	if mayHaveSeenBoth || !isKnownEverywhere {
		return step{}
	}
	return step{loser: newer.with(message.isVisible).without(message.isClaimed), keeper: older.with(message.isVisible)}
}

func (m message) hasFlag(flag string) bool    { return slices.Contains(strings.Fields(m.Flags), flag) }
func (m message) sharesFolder(o message) bool { return m.Folder == o.Folder }
func (m message) isInInbox() bool             { return m.Folder == "INBOX" }
func (m message) isVisible() bool             { return !m.isExpunged && !m.hasFlag(`\Deleted`) }
func (m message) isPutAway() bool             { return !m.isVisible() && m.hasFlag(mail.TwinKeyword) }
func (m message) isDeleted() bool             { return !m.isVisible() && !m.hasFlag(mail.TwinKeyword) }

// isMoved reports whether the user, and not the delivery, has put the message into its folder. The sign is
// a date of saving after the delivery. In INBOX this is not enough, because the synchronization gives messages
// new UIDs there, which also renews the date. So in INBOX only a twin counts that we had put away before.
func (m message) isMoved() bool {
	const deliveryTime = 1 // second
	isSavedLater := m.Saved > m.Received+deliveryTime
	isDateCredible := !m.isInInbox() || m.hasFlag(mail.TwinKeyword)
	return isSavedLater && isDateCredible
}

// isClaimed reports whether the user has shown that the message is wanted where it is.
func (m message) isClaimed() bool { return m.isMoved() || m.hasFlag(`\Flagged`) }

// copies is a list of stored messages. In the rules for twins, they all have the same queue id.
type copies []message

func (c copies) has(f func(message) bool) bool       { return slices.ContainsFunc(c, f) }
func (c copies) without(f func(message) bool) copies { return slices.DeleteFunc(slices.Clone(c), f) }

func (c copies) with(f func(message) bool) copies {
	return c.without(func(m message) bool { return !f(m) })
}

// sortInto yields the copies with each key, in the order of the keys.
func (c copies) sortInto(findKey func(message) string) iter.Seq2[string, copies] {
	byKey := map[string]copies{}
	for _, m := range c {
		key := findKey(m)
		byKey[key] = append(byKey[key], m)
	}

	return func(yield func(string, copies) bool) {
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			if !yield(key, byKey[key]) {
				return
			}
		}
	}
}

// pickOne returns at most one copy, and prefers the one in INBOX.
func (c copies) pickOne() copies {
	return append(c.with(message.isInInbox), c...)[:min(1, len(c))]
}

func (c copies) hasFolderOf(m message) bool { return c.has(m.sharesFolder) }

func (c copies) hasSideOf(m message) bool {
	return c.has(func(o message) bool { return o.side == m.side })
}

// putTwinsAway puts away the twins among the messages that some sides have received within a time, and returns these
// messages as they are afterwards.
func (a *account) putTwinsAway(ctx context.Context, sides []side, age time.Duration) (copies, error) {
	const (
		maxSteps  = 10 // for one message; the next synchronization continues
		batchSize = 20 // limits the memory for bodies, and the time in which a user can act unnoticed
	)

	for pass := 0; ; pass++ {
		all, err := a.fetchRecent(ctx, sides, age)
		if err != nil || pass == maxSteps {
			return all, err
		}

		hasChanged := false
		for batch := range slices.Chunk(findTwins(all), batchSize) {
			steps, err := a.confirmSteps(ctx, batch)
			if err == nil {
				err = a.takeSteps(ctx, steps)
			}
			if err != nil {
				return nil, err
			}
			hasChanged = hasChanged || len(steps) > 0
		}
		if !hasChanged {
			return all, nil
		}
	}
}

// findTwins returns the copies of each message for which there is a step to take.
func findTwins(all []message) []copies {
	byID := map[mail.ID]copies{}
	for _, m := range all {
		if !m.stamp.ID.IsZero() {
			byID[m.stamp.ID] = append(byID[m.stamp.ID], m)
		}
	}

	twins := slices.DeleteFunc(slices.Collect(maps.Values(byID)), func(c copies) bool { return len(chooseStep(c).loser) == 0 })
	slices.SortFunc(twins, func(a, b copies) int { return strings.Compare(a[0].stamp.ID.String(), b[0].stamp.ID.String()) })
	return twins
}

// confirmSteps returns the steps for the messages whose copies all have the same sender, subject and body.
// It leaves a message out if a copy has left its folder, because the decision is then out of date.
func (a *account) confirmSteps(ctx context.Context, batch []copies) (steps []step, err error) {
	type content struct {
		From    string `json:"hdr.from"`
		Subject string `json:"hdr.subject"`
		Body    string
	}
	type row struct {
		FolderGUID string `json:"mailbox-guid"`
		UID        number
		content
	}

	// Read the content of all copies.
	contents := [2]map[place]content{{}, {}}
	for _, q := range buildQueries(slices.Concat(batch...)) {
		rows, err := readRows[row](ctx, a, q.side, "fetch", q.after("mailbox-guid uid hdr.from hdr.subject body")...)
		if err != nil {
			return nil, err
		}
		for _, r := range rows {
			contents[q.side][place{folderGUID: r.FolderGUID, uid: r.UID}] = r.content
		}
	}

	// A stamp is only a header field, so equal stamps alone must not cost a message.
	findContent := func(m message) (content, bool) {
		c, exists := contents[m.side][m.slot()]
		return c, exists
	}
	for _, all := range batch {
		first, _ := findContent(all[0])
		differs := func(m message) bool {
			c, exists := findContent(m)
			return !exists || c != first
		}
		if !all.has(differs) {
			steps = append(steps, chooseStep(all))
		}
	}
	return steps, nil
}

// takeSteps takes steps for different messages. The order of the commands makes an interruption
// harmless: the losers go last, and are marked before they go.
func (a *account) takeSteps(ctx context.Context, steps []step) error {
	// Group the keepers, so that one command serves many messages.
	var losers copies
	byFlags, byFolder := map[string]copies{}, map[string]copies{}
	for _, s := range steps {
		a.pair.Logger.Info("putting a twin away", "mailbox", a.user, "id", s.loser[0].stamp.ID, "folder", s.loser[0].Folder)
		losers = append(losers, s.loser...)
		for _, m := range s.keeper {
			if flags := s.findMissingFlags(m); flags != "" {
				byFlags[flags] = append(byFlags[flags], m)
			}
			if s.folder != "" {
				byFolder[s.folder] = append(byFolder[s.folder], m)
			}
		}
	}

	for _, flags := range slices.Sorted(maps.Keys(byFlags)) {
		if err := a.addFlags(ctx, byFlags[flags], flags); err != nil {
			return err
		}
	}
	for _, folder := range slices.Sorted(maps.Keys(byFolder)) {
		if err := a.transfer(ctx, "move", folder, buildQueries(byFolder[folder])...); err != nil {
			return err
		}
	}
	if err := a.addFlags(ctx, losers, mail.TwinKeyword); err != nil {
		return err
	}
	return a.transfer(ctx, "move", a.pair.Expunged, buildQueries(losers)...)
}

// findMissingFlags returns the flags and keywords of the loser that a keeper lacks, separated by spaces.
func (s step) findMissingFlags(keeper message) string {
	var flags []string
	for _, m := range s.loser {
		flags = append(flags, strings.Fields(m.Flags)...)
	}
	slices.Sort(flags)

	isNotNeeded := func(flag string) bool {
		isInternal := flag == `\Recent` || flag == mail.TwinKeyword
		return isInternal || keeper.hasFlag(flag)
	}
	return strings.Join(slices.DeleteFunc(slices.Compact(flags), isNotNeeded), " ")
}
