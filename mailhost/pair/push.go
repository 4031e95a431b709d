package pair

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
)

// A push copies the changes of the active mailbox to the passive one, with the same UIDs, and never changes the active
// one. "doveadm sync" can report success without having copied everything, so the mailboxes are compared afterwards.
//
// Only a push that has passed this comparison goes into the checkpoint. Expunged keeps the
// mail that users delete or move, and RemovedFolder keeps the mail that doveadm removes. doc.go defines the other words.

// errDiffers means that a push has not made the passive mailbox equal to the active one.
var errDiffers = errors.New("doveadm sync has not made the mailboxes equal")

// errVanished means that a server may have lost files while doveadm was running.
var errVanished = errors.New("messages have vanished during the synchronization")

// shortPushMax limits the new messages, with those just before them, of a push that counts as short.
const shortPushMax = 500

// pullMin is the number of messages above which the passive server starts the run of a first copy.
const pullMin = 500

// These are the values for isThorough of push.
const comparingMessages, comparingCounters = true, false

// push runs a push, and records it. before is a status of the folders that is known to hide no damage. recent has at least the
// new messages of the active server. With isThorough, push compares all messages afterwards, and not only counters.
func (a *account) push(ctx context.Context, before folders, recent copies, isThorough bool) error {
	active, passive := a.active, a.passive
	recent = recent.with(func(m message) bool { return m.side == active })
	if err := a.clearNeedless(ctx, before, recent); err != nil {
		return err
	}

	// countGone changes when a message leaves a folder, and the push will then remove that message from the passive server too. Save
	// a note first, so that undoUnfinishedPush can return the mail if the active server dies in the middle of the push.
	if before[active].countGone() != a.Folders[active].countGone() {
		a.RemovingAt, a.RemovingOn = time.Now(), passive
		if err := a.save(); err != nil {
			return err
		}
	}

	// Copy the changes, and check the result. doveadm returns a state, from which the next push can continue without comparing
	// everything. An empty state makes the next push compare everything.
	isThorough = isThorough || len(before[active].findReplaced(before[passive])) > 0
	stopRenewing := a.renewRemoving(ctx)
	state, err := a.copyChanges(ctx, before, len(recent), isThorough)
	stopRenewing()
	if err != nil {
		return err
	}
	isComparisonDue := isThorough || state == "" // a run without a state may have left something over
	after, err := a.verifyPush(ctx, before, isComparisonDue)
	if err != nil {
		return err
	}

	if err := a.deleteSpares(ctx, after); err != nil {
		return err
	}
	if a.alignModSeqs(ctx, after) {
		state = ""
	}

	removed, err := a.findRemovedStatus(ctx, before[passive], after[passive], isThorough)
	if err != nil {
		return err
	}
	a.countUntidied(after[passive], removed)

	// Record the push. The user may have changed the active mailbox meanwhile, and doveadm may have missed that. So the checkpoint gets
	// the active server's status from before the push, and the next job sees those changes as new.
	isActiveChanged := !maps.Equal(before[active], a.Folders[active])
	after[active] = before[active]
	a.advanceCheckpoint(after, removed, state)
	if err := errors.Join(a.tidy(ctx, isThorough), a.limitRemovedMail(ctx)); err != nil {
		return err
	}

	if !isActiveChanged {
		return nil
	}
	return a.lookForClaim(ctx, recent)
}

// clearNeedless removes the mail that is not worth copying: duplicates, expired mail, and the tombstones of moves.
func (a *account) clearNeedless(ctx context.Context, before folders, recent copies) error {
	if len(findDuplicates(recent)) > 0 { // a message was sent again while the mailboxes were merged
		if _, err := a.deduplicate(ctx, []side{a.active}, lookBack); err != nil {
			return err
		}
	}
	if err := a.dropExpired(ctx, before); err != nil {
		return err
	}
	return a.dropNewTombstones(ctx, before[a.active])
}

// findRemovedStatus returns the status of the passive server's RemovedFolder, given its other folders before and after a push.
// It asks Dovecot only for a thorough push, or if messages may have left those folders. Otherwise the checkpoint is still right.
func (a *account) findRemovedStatus(ctx context.Context, before, after status, isThorough bool) (folder, error) {
	hasDeletions := after.findExpunged() != before.findExpunged() // a deleted folder lowers countGone
	hasRemoved := hasDeletions || after.countGone() != before.countGone()
	if !isThorough && !hasRemoved {
		return a.Removed[a.passive], nil
	}

	hidden, err := a.readStatus(ctx, a.passive, removedPattern)
	return hidden[dovecot.RemovedFolder], err
}

// countUntidied counts the messages that a push has put into the passive server's Expunged and RemovedFolder. Some of them are
// needless, and tidy looks for those once there are enough. A move leaves a message in both folders, so only the larger gain counts.
func (a *account) countUntidied(after status, removed folder) {
	expungedGain := after.findExpunged().countGainedSince(a.Folders[a.passive].findExpunged())
	removedGain := removed.countGainedSince(a.Removed[a.passive])
	a.Untidied += max(expungedGain, removedGain, 0)
}

// lookForClaim checks that the active server has claimed a changed mailbox. After a failover, the first login or delivery must
// raise the UIDs above those of the other server (marker.go). a.Claimed is the last activation in which we have seen that.
func (a *account) lookForClaim(ctx context.Context, recent copies) error {
	if a.Claimed == a.Activation {
		return nil
	}

	// A delivery in this activation proves that the claim is due. That does not hold for a.FirstActivation, in which the service
	// has met the mailbox, because mail may have arrived before the server could raise UIDs.
	isDelivered := func(m message) bool { return m.stamp.Activation == a.Activation && a.Activation != a.FirstActivation }
	return a.readClaim(ctx, recent.has(isDelivered))
}

// copyChanges runs doveadm for a push, and returns its state. recentCount is at least the number of new messages.
func (a *account) copyChanges(ctx context.Context, before folders, recentCount int, isThorough bool) (state string, err error) {
	run := mailbox.Run{IsOneWay: true, ReuseFolder: a.offerRemovedMail(ctx, before)}
	if !isThorough && a.SyncState != "" {
		// Only a listing could show that the mail of a stale folder is not lost, so such a folder is left to doveadm.
		before[a.passive] = maps.Clone(before[a.passive])
		maps.DeleteFunc(before[a.passive], func(_ string, f folder) bool { return f.Messages > 0 })
		if err := a.deleteStaleFolders(ctx, before); err != nil {
			return "", err
		}

		run.ReturnsState, run.State, run.IsShort = true, a.SyncState, recentCount < shortPushMax
		return a.runSync(ctx, a.active, run)
	}

	if err := a.deleteStaleFolders(ctx, before); err != nil {
		return "", err
	}
	if err := a.removeStaleMessages(ctx, before[a.passive]); err != nil {
		return "", err
	}

	// Only the side that starts a run commits its messages in batches, which is up to ten times cheaper. The state of such a run
	// belongs to that side, so it is not kept. A retry starts on the active server, whose errors name a bad file.
	if a.isFirstCopy() && !a.isRetry && before[a.active].countMessages() > pullMin {
		run.IsReverse, run.ComparesAll = true, true
		_, err := a.runSync(ctx, a.passive, run)
		return "", err
	}

	// Without ComparesAll or a state, doveadm compares only the counters of a folder, and misses changes that leave them equal.
	run.ComparesAll, run.ReturnsState = true, true
	return a.runSync(ctx, a.active, run)
}

// offerRemovedMail returns the passive server's RemovedFolder, from which a push may then take messages, or "" if that is not
// worth a search. doveadm removes moved mail from its old folder, and would then send it again. A failover meanwhile would hide it.
func (a *account) offerRemovedMail(ctx context.Context, f folders) string {
	const largeMove = 10 // messages
	removed, exists := a.hidden[a.passive][dovecot.RemovedFolder]

	var left number
	recorded, present := a.Folders[a.active], f[a.active].byGUID()
	for _, old := range recorded {
		if !old.IsExpunged {
			left += present[old.GUID].countLeftSince(old)
		}
	}

	// Mail programs often create the target just before a move, which then meets this push.
	hasNewFolder := len(present) > len(recorded) && recorded.countShown() >= largeMove
	isResuming := a.isFirstCopy() && removed.Messages > 0
	if left < largeMove && !hasNewFolder && !isResuming {
		return ""
	}

	if !exists {
		_ = a.on(a.passive).Create(ctx, dovecot.RemovedFolder) // if it stays missing, the push reports that
	}
	return dovecot.RemovedFolder
}

// verifyPush returns the status of the folders after a push, or an error if the push must not be recorded. It compares all messages
// if isComparisonDue is set, or if the counters differ.
func (a *account) verifyPush(ctx context.Context, before folders, isComparisonDue bool) (after folders, err error) {
	active, passive := a.active, a.passive
	if after, err = a.readFolders(ctx); err != nil {
		return after, err
	}

	// Look for harm that the run itself can have done.
	if err := a.reseedReplaced(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := a.checkNothingVanished(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := a.reseedOvertaking(ctx, after); err != nil {
		return after, err
	}

	// The user goes on working, so the passive server may have the state from before the run, or from after it.
	hasSameShape := after[passive].hasShapeOf(before[active]) || after[passive].hasShapeOf(after[active])
	if isComparisonDue || !hasSameShape {
		return after, a.compareMessages(ctx, before[active], after)
	}
	return after, nil
}

// checkNothingVanished returns errVanished if the active server may have lost mail since its status before. The counters also
// suggest a loss after each "doveadm expunge", so the rules for damage decide.
func (a *account) checkNothingVanished(ctx context.Context, before status, after folders) error {
	if after[a.active].isBehind(before) {
		return errVanished
	}

	// countUnexplained is positive if more messages have left the user's folders than Expunged has gained.
	if after[a.active].countUnexplained(before) <= 0 {
		return nil
	}
	if a.NeedsMerge { // the merge is repeated, because it may have carried a loss in either direction
		return errVanished
	}

	found, err := a.examine(ctx, after, trustingIndex)
	isDamaged := found.isDamaged(a.active) || found.isDamaged(a.passive)
	if isDamaged || len(found.own) > 0 {
		return errVanished
	}
	return err
}

// alignModSeqs raises HighestModSeq of the active folders that are far behind the passive ones, as after a copy of many
// messages. The state of doveadm has one such number for both servers. If the passive server no longer has it in its log,
// each later push would compare all messages. Mail programs see no change, and a failure only costs time.
func (a *account) alignModSeqs(ctx context.Context, f folders) (hasRaised bool) {
	const distanceMax = 100
	for _, name := range f[a.active].listNames() {
		behind, ahead := f[a.active][name], f[a.passive][name]
		if ahead.GUID == behind.GUID && ahead.HighestModSeq > behind.HighestModSeq+distanceMax {
			_ = a.on(a.active).Update(ctx, name, mailbox.Change{MinHighestModSeq: ahead.HighestModSeq})
			hasRaised = true
		}
	}
	return hasRaised
}

// advanceCheckpoint moves the checkpoint to a verified push. removed is the status of the passive server's RemovedFolder afterwards.
func (a *account) advanceCheckpoint(f folders, removed folder, state string) {
	// Mail that "doveadm expunge" has removed from the active server during the push may still be on the passive one.
	a.Removed[a.active], a.Removed[a.passive] = a.hidden[a.active][dovecot.RemovedFolder], removed

	for _, s := range bothSides {
		// Dovecot makes the tombstone in Expunged before it removes the message. So a surplus tombstone may belong to a deletion that only
		// the next run will see, and must still count as new then. Otherwise that deletion would look like a loss.
		// A first copy has nothing to compare with, and all old tombstones would pass for such a surplus.
		hasSurplus := a.Folders[s] != nil && f[s].countUnexplained(a.Folders[s]) < 0
		if s == a.passive || !hasSurplus {
			a.Deleted[s] = f[s].findExpunged()
		}
	}

	a.rememberFormer(f)
	a.Folders, a.SyncState, a.Activation = f, state, a.round.activation
	a.Through, a.Subscribed = a.began, a.subscribed
	a.RemovingAt = time.Time{}
	a.noteVerified()
}

// deleteStaleFolders deletes the folders that only the passive server has, or that the user has deleted and created again. A
// push fails to replace these. Their mail goes to RemovedFolder.
func (a *account) deleteStaleFolders(ctx context.Context, f folders) error {
	current := f[a.active].byGUID()
	for _, name := range f[a.passive].listNames() {
		old := f[a.passive][name]
		_, isCurrent := current[old.GUID]
		_, isNameUsed := f[a.active][name]
		isReplacedByPush := isNameUsed && old.UIDNext == 1 // it was never used
		isStale := !isCurrent && !isReplacedByPush
		mustStay := name == "INBOX" || a.isSpare(name)
		if !isStale || mustStay {
			continue
		}

		if err := a.confirmRoles(ctx); err != nil {
			return err
		}
		if err := a.on(a.passive).Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// renameStrayFolders gives the passive folders the names that they have on the active server. doveadm cannot follow a folder that
// the user has moved below its former name. It leaves a temporary name, which no later push corrects.
func (a *account) renameStrayFolders(ctx context.Context) error {
	if a.NeedsMerge { // the user may have renamed the folder on the passive server
		return nil
	}
	f, err := a.readFolders(ctx)
	if err != nil {
		return err
	}

	wanted := f[a.active].byGUID()
	passive := f[a.passive]
	isStray := func(name string) bool {
		source, hasSource := wanted[passive[name].GUID]
		_, isNameTaken := passive[source.Name]
		canTakeName := hasSource && !isNameTaken
		return canTakeName && name != "INBOX"
	}

	// A renaming takes subfolders along, and may move others out of the way. So a folder can need two passes.
	for range 2 * len(passive) {
		names := passive.listNames()
		i := slices.IndexFunc(names, isStray)
		if i < 0 {
			break
		}

		if err := a.renameStray(ctx, passive, wanted[passive[names[i]].GUID]); err != nil {
			return err
		}
		if passive, err = a.readStatus(ctx, a.passive, a.pair.Patterns...); err != nil {
			return err
		}
	}
	return nil
}

// renameStray gives the passive copy of a folder the name of its source.
func (a *account) renameStray(ctx context.Context, passive status, source folder) error {
	rename := func() error {
		if err := a.confirmRoles(ctx); err != nil {
			return err
		}
		// doveadm may have left an empty directory with that name. If it stays in the way, the renaming reports that.
		_ = a.on(a.passive).DeleteIfEmpty(ctx, source.Name)
		return a.on(a.passive).Rename(ctx, passive.byGUID()[source.GUID].Name, source.Name)
	}
	err := rename()
	if !doveadm.HasExitCode(err, doveadm.ExitNameTaken) {
		return err
	}

	// That directory stays as long as it has subfolders. They get temporary names, which makes them strays too.
	isBelow := func(name string) bool {
		return strings.HasPrefix(name, source.Name+"/") || strings.HasPrefix(name, source.Name+".")
	}
	for range len(passive) {
		names := passive.listNames()
		i := slices.IndexFunc(names, isBelow)
		if i < 0 {
			break
		}

		if err := a.on(a.passive).Rename(ctx, names[i], a.pair.Prefix+"Mailraft-moved-"+rand.Text()[:8]); err != nil {
			return err
		}
		if passive, err = a.readStatus(ctx, a.passive, a.pair.Patterns...); err != nil {
			return err
		}
	}
	return rename()
}

// removeStaleMessages moves the messages of the passive server to RemovedFolder that have left their folder on the active one.
// doveadm knows of such a change only from the log of the index, which "doveadm force-resync" discards. It would then take the
// messages for new mail of the passive server, and give other UIDs to the rest of their folder.
func (a *account) removeStaleMessages(ctx context.Context, passive status) error {
	if a.NeedsMerge || passive.countMessages() == 0 { // a merge may have left new mail of the passive server behind
		return nil
	}
	active, err := a.readStatus(ctx, a.active, a.pair.Patterns...)
	if err != nil {
		return err
	}

	current := active.byGUID()
	for _, name := range passive.listNames() {
		copied := passive[name]
		source, exists := current[copied.GUID]
		hasShrunk := exists && source.countLeftSince(copied) != 0
		if !hasShrunk || copied.Messages == 0 {
			continue
		}

		stale, err := a.findStale(ctx, source, copied)
		if err == nil && len(stale) > 0 {
			err = a.confirmRoles(ctx)
		}
		if err != nil {
			return err
		}
		for _, q := range buildQueries(stale) {
			if err := a.on(q.side).Expunge(ctx, q.Query); err != nil {
				return err
			}
		}
	}
	return nil
}

// findStale returns the messages of a passive folder whose UIDs have left its source on the active server.
func (a *account) findStale(ctx context.Context, source, copied folder) (copies, error) {
	if err := a.beginListing(ctx); err != nil {
		return nil, err
	}

	onPassive, passiveErr := a.fetchFolders(ctx, []side{a.passive}, placeFields, copied.Name)
	onActive, activeErr := a.fetchFolders(ctx, []side{a.active}, placeFields, source.Name)
	now, err := a.readStatus(ctx, a.active, source.Name)
	if err := errors.Join(passiveErr, activeErr, err); err != nil {
		return nil, err
	}
	if now[source.Name].GUID != source.GUID {
		return nil, nil // the user has renamed or deleted the folder, so its listing proves nothing
	}

	isPresent := map[place]bool{}
	for _, m := range onActive {
		isPresent[m.slot()] = true
	}
	return onPassive.with(func(m message) bool { return m.isBefore(source) && !isPresent[m.slot()] }), nil
}

// findReplaced returns the folders that have another GUID than those of the same name in an older status.
func (now status) findReplaced(was status) (replaced []folder) {
	for name, f := range now {
		if old, existed := was[name]; existed && old.GUID != f.GUID {
			replaced = append(replaced, f)
		}
	}
	return replaced
}

// reseedReplaced returns an error if the user has deleted a folder and created it again while a push began. Even a push in one
// direction then gives the old UIDVALIDITY to the new folder, whose UIDs begin at 1. So that folder gets a new identity.
//
// doveadm also gives the GUID of the new folder to a passive folder of that name, with all its old mail. The passive folder
// has then used more UIDs than its source. This shows the case also if the user has renamed the old folder.
func (a *account) reseedReplaced(ctx context.Context, before status, after folders) (err error) {
	existed, copied := before.byGUID(), after[a.passive].byGUID()
	for _, name := range after[a.active].listNames() {
		f := after[a.active][name]
		old, isNameOld := before[name]
		_, isOld := existed[f.GUID]

		isReplaced := isNameOld && old.GUID != f.GUID
		hasOldValidity := isReplaced && old.UIDValidity == f.UIDValidity
		isCreated := !isOld && name != "INBOX"
		hasOldMail := isCreated && copied[f.GUID].UIDNext > f.UIDNext
		if hasOldValidity || hasOldMail {
			validity := max(f.UIDValidity+1, number(time.Now().Unix()))
			failure := a.on(a.active).Update(ctx, f.Name, mailbox.Change{GUID: newGUID(), UIDValidity: validity})
			err = errors.Join(err, failure, fmt.Errorf("the folder %s was replaced during the synchronization", f.Name))
		}
	}
	return err
}

// hasShapeOf reports whether two servers have the same folders, with the same numbers of messages and of used UIDs.
func (now status) hasShapeOf(other status) bool {
	return maps.EqualFunc(now, other, func(a, b folder) bool {
		a.HighestModSeq = b.HighestModSeq
		return a == b
	})
}

// compareMessages lists all messages, and returns errDiffers unless the passive server has the state that the
// active one had at the time of the status before. after is the status after the push.
func (a *account) compareMessages(ctx context.Context, before status, after folders) error {
	all, err := a.fetchOwn(ctx, bothSides, placeFields)
	if err != nil {
		return err
	}

	// The first message of each personal folder shows whether the user has a further namespace. Errors are ignored, because this query
	// also opens virtual folders and shared inboxes, whose trouble must not stop the copying.
	samples, _ := mailbox.Fetch[message](ctx, a.on(a.active), "mailbox", mailbox.FirstOfEachFolder(), mailbox.ShortListing)

	now, err := a.readStatus(ctx, a.active, a.pair.Patterns...)
	if err != nil {
		return err
	}

	for _, m := range samples {
		isOwn := now[m.Folder].GUID != "" || before[m.Folder].GUID != ""
		if !isOwn && !a.pair.IsForeign(m.Folder) { // no round would copy such a folder
			return fmt.Errorf("the folder %s is outside of the namespace with INBOX", m.Folder)
		}
	}

	if difference := findDifference(before, now, after[a.passive], all, a.active); difference != "" {
		return fmt.Errorf("%w: %s", errDiffers, difference)
	}
	return nil
}

// findDifference describes something that a push should have copied, or returns "". before and now are the status of the
// active server before the push and after the listing. Changes between these two times need not have arrived.
func findDifference(before, now, passive status, all copies, active side) string {
	was, is, copied := before.byGUID(), now.byGUID(), passive.byGUID()

	// Compare the folders.
	for guid, f := range was {
		c := copied[guid]
		hasKeptName := is[guid].Name == f.Name // otherwise the user has renamed or deleted it meanwhile
		isSameFolder := c.Name == f.Name && c.UIDValidity == f.UIDValidity
		isUpToDate := f.UIDNext <= c.UIDNext && c.UIDNext <= is[guid].UIDNext
		isEqual := isSameFolder && isUpToDate
		if hasKeptName && !isEqual {
			return fmt.Sprintf("%s has UIDVALIDITY %d and UIDNEXT %d instead of %d and %d",
				f.Name, c.UIDValidity, c.UIDNext, f.UIDValidity, f.UIDNext)
		}
	}

	// Compare the messages.
	stored := [2]map[place]*message{{}, {}}
	for i, m := range all {
		stored[m.side][m.place()] = &all[i]
	}

	for _, m := range all {
		other, isOnBoth := stored[m.side.other()][m.place()]
		old, isKnown := was[m.FolderGUID]

		// A message is missing if it was there before the push, or if the passive folder has passed its UID.
		shouldBeCopied := m.side == active && m.UID < max(old.UIDNext, copied[m.FolderGUID].UIDNext)
		isMissing := shouldBeCopied && !isOnBoth

		// In a folder that the user has not touched meanwhile, each difference counts.
		isUnchanged := isKnown && old == is[m.FolderGUID]
		isEqual := isOnBoth && m.hasFlagsOf(*other)
		isStale := isUnchanged && !isEqual

		if isMissing || isStale {
			return fmt.Sprintf("UID %d of the folder %s differs", m.UID, m.Folder)
		}
	}
	return ""
}
