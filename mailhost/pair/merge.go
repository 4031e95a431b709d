package pair

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
)

// After a failover, both mailboxes of a user have changes that the other lacks: the old server has the last changes before
// it failed. A merge brings them together with "doveadm sync" in both directions. It is the only step that carries
// changes from the passive server to the active one, and it runs only if neither mailbox is damaged.
//
// Duplicates are two deliveries of one message (deduplicate.go). Expunged keeps the mail that users delete or move, and RemovedFolder keeps
// the mail that doveadm removes. A login or a delivery leaves a marker on its server (marker.go).

// merge merges the two mailboxes, whose status is f.
func (a *account) merge(ctx context.Context, f folders) error {
	a.pair.Logger.Info("merging a mailbox that was used on both servers", "mailbox", a.user)

	// A synchronization hides which server had which delivery, so the duplicates go first.
	before, err := a.deduplicate(ctx, bothSides, mergeLookBack)
	if err != nil {
		return err
	}

	// Prepare the mailboxes for the cases that doveadm gets wrong.
	if err := a.dropExpired(ctx, f); err != nil {
		return err
	}
	all, err := a.fetchOwn(ctx, bothSides, placeFields)
	if err != nil {
		return err
	}
	if err := errors.Join(a.leaveDeletedFolders(ctx, f, all), a.deduplicateMoves(ctx, f, all)); err != nil {
		return err
	}
	hidden, err := a.readStatus(ctx, a.active, removedPattern)
	if err != nil {
		return err
	}

	// Synchronize. Even a run that fails can have removed or doubled mail, so look for such mail in any case.
	_, syncErr := a.runSync(ctx, a.active, mailbox.Run{ComparesAll: true})
	f, err = a.keepSlipped(ctx, all)
	syncErr = errors.Join(syncErr, err, a.removeReappeared(ctx, all, hidden[dovecot.RemovedFolder]))

	// A mail program whose session was ended comes back at once. Its marker must not survive a merge that has
	// given the raised UIDs to the active server too, and the merge may have missed its changes.
	if m, err := a.readMarker(ctx, a.passive); err != nil || m.exists {
		return errors.Join(errors.New("the passive mailbox was used during the merge"), err, a.releasePassive(ctx))
	}

	// Folders that both servers have created under one name are united now, and merged by the next attempt.
	if conflicts := f.findConflicts(); len(conflicts) > 0 || syncErr != nil {
		return errors.Join(errors.New("the folders could not be merged"), syncErr, a.uniteFolders(ctx, conflicts))
	}

	// Remove the duplicates that have only now met, and check that the active server has got the mail of the passive one.
	after, err := a.deduplicate(ctx, bothSides, mergeLookBack)
	if err != nil {
		return err
	}
	return a.checkCopied(before, after) // the following push brings all else that the passive server lacks
}

// keepSlipped returns an error if mail has slipped: the synchronization has removed it, although the user has not deleted it.
// That happens if one server loses a file meanwhile, which doveadm takes for a deletion.
//
// If the active server's RemovedFolder has the message, keepSlipped copies it to INBOX. Otherwise that server has lost the file,
// which the next attempt finds. keepSlipped also returns the present status of the folders.
func (a *account) keepSlipped(ctx context.Context, before copies) (folders, error) {
	after, err := a.fetchEverything(ctx, bothSides, placeFields)
	f, failure := a.readFolders(ctx)
	if err := errors.Join(err, failure); err != nil {
		return f, err
	}

	isMissing := a.findSlipped(before, after)
	if len(isMissing) == 0 {
		return f, nil
	}

	slipped := after.with(func(m message) bool {
		isJustRemoved := m.isRemoved && !m.isBefore(a.Removed[a.active])
		isKeptOnActive := m.side == a.active && isJustRemoved
		return isMissing[m.GUID] && isKeptOnActive
	})
	if len(slipped) == 0 && a.Folders[a.active] == nil { // without a checkpoint, the next attempt would not find it
		return f, a.suspend("the active server has lost mail during a merge")
	}

	// RemovedFolder can also have a tombstone of the same message.
	slipped = leaveOutPresent(slipped, nil, func(message) string { return "INBOX" })
	return f, errors.Join(errVanished, a.transfer(ctx, byCopyAboveQuota, "INBOX", buildQueries(slipped)...))
}

// findSlipped returns the GUIDs of the messages that should have stayed in a folder during a synchronization, and have not.
func (a *account) findSlipped(before, after copies) map[string]bool {
	// A copy is old if it was in its folder at the last push. servers counts how many servers have a copy under the same UID.
	isOld := a.findOld(before)
	servers, isDeletedOnPassive := map[place]int{}, map[string]bool{}
	for _, m := range before {
		servers[m.place()]++
	}

	// Find the mail that was deleted on the passive server. The merge is right to remove it from the active one. Tombstones in
	// RemovedFolder from before a.RemovedWhileActive count too, because the site has removed that mail while the server was active.
	byDoveadm := after.with(func(m message) bool { return m.isRemoved && m.isBefore(a.RemovedWhileActive) })
	for _, m := range slices.Concat(before, byDoveadm) {
		isOnlyOnPassive := m.side == a.passive && servers[m.place()] < 2
		isJustDeleted := !m.isInFolder() && !isOld(m)
		if isOnlyOnPassive && isJustDeleted {
			isDeletedOnPassive[m.GUID] = true
		}
	}

	// Mail that both servers had in a folder must stay, and so must new mail of the active server. New mail is in danger if two
	// folders were united, because the other folder may have given its UID to a former message.
	isMissing := map[string]bool{}
	for _, m := range before.with(message.isInFolder) {
		isOnBoth := servers[m.place()] == 2
		isNew := a.Folders[a.active] != nil && !isOld(m) // only a checkpoint can show that
		isNewOnActive := m.side == a.active && isNew && !isDeletedOnPassive[m.GUID]
		if isOnBoth || isNewOnActive {
			isMissing[m.GUID] = true
		}
	}

	// A further tombstone in Expunged shows that the user has deleted the message meanwhile. The old ones may have new UIDs.
	gained := map[string]int{} // by GUID
	for _, m := range before {
		endsOnActive := m.side == a.active || servers[m.place()] == 1 // the run adds those of the passive server
		if m.isExpunged && endsOnActive {
			gained[m.GUID]--
		}
	}

	// A message is not missing if it is still in a folder, or has gained such a tombstone.
	for _, m := range after {
		if m.isExpunged && m.side == a.active {
			gained[m.GUID]++
		}
		if m.isInFolder() || gained[m.GUID] > 0 {
			delete(isMissing, m.GUID)
		}
	}
	return isMissing
}

// checkCopied returns an error if the passive server has a message in one of the user's folders before and after the
// synchronization, and the active one has it nowhere.
func (a *account) checkCopied(before, after copies) error {
	isShown := [2]map[string]bool{{}, {}} // by GUID
	for _, m := range after {
		if m.side == a.active || m.isInFolder() {
			isShown[m.side][m.GUID] = true
		}
	}

	for _, m := range before {
		wasOnPassive := m.side == a.passive && m.isInFolder()
		isOnlyOnPassive := isShown[a.passive][m.GUID] && !isShown[a.active][m.GUID]
		if wasOnPassive && isOnlyOnPassive {
			return fmt.Errorf("doveadm sync has not copied UID %d of the folder %s to the active server", m.UID, m.Folder)
		}
	}
	return nil
}

// leaveDeletedFolders moves new mail to INBOX if the user has deleted its folder on the other server. The merge would
// delete it with the folder, although the user has not seen it there.
func (a *account) leaveDeletedFolders(ctx context.Context, f folders, all copies) error {
	// a.Folders is the status at the last push, when both servers had the same folders. Mail is old if it was in its folder then.
	isOld := a.findOld(all)
	synced := a.Folders[local].byGUID()
	present := [2]map[string]folder{f[local].byGUID(), f[peer].byGUID()}

	stranded := all.with(func(m message) bool {
		_, wasOnBoth := synced[m.FolderGUID]
		_, isOnBoth := present[m.side.other()][m.FolderGUID]
		isFolderDeleted := wasOnBoth && !isOnBoth
		isNewMail := m.isInFolder() && !isOld(m)
		return isFolderDeleted && isNewMail
	})
	return a.transfer(ctx, byMove, "INBOX", buildQueries(stranded)...)
}

// deduplicateMoves works around a weakness of "doveadm sync". If the user has moved or copied a message to the same folder on
// both servers, it has a different UID on each. doveadm must renumber such a message, and sometimes leaves it twice or
// not at all. So one copy is removed, and the merge simply copies the other one.
func (a *account) deduplicateMoves(ctx context.Context, f folders, all copies) error {
	synced, conflicts := a.Folders[local].byGUID(), f.findConflicts()
	byName := map[[2]string]copies{} // by folder and GUID
	for _, m := range all.with(message.isVisible) {
		where := m.FolderGUID                     // another folder may have taken its name
		if slices.Contains(conflicts, m.Folder) { // two new folders of one name will be united
			where = cmp.Or(synced[where].GUID, m.Folder)
		}
		n := [2]string{where, m.GUID}
		byName[n] = append(byName[n], m)
	}

	var steps []step
	for _, pair := range byName {
		isOncePerServer := len(pair) == 2 && pair[0].side != pair[1].side
		if !isOncePerServer || pair[0].UID == pair[1].UID {
			continue
		}

		// The lower UID goes. It may be the old place of a message that the user has moved away and back.
		if pair[0].UID > pair[1].UID {
			slices.Reverse(pair)
		}
		steps = append(steps, step{loser: pair[:1], keeper: pair[1:]})
	}

	slices.SortFunc(steps, func(a, b step) int {
		return cmp.Or(cmp.Compare(a.loser[0].Folder, b.loser[0].Folder), cmp.Compare(a.loser[0].GUID, b.loser[0].GUID))
	})
	return a.takeSteps(ctx, steps)
}

// uniteFolders gives one GUID to each pair of folders that both servers have created under the same name. The next
// "doveadm sync" then merges their mail. Dovecot does this by itself from version 2.3.20 on.
//
// The GUID is a new one, because Dovecot remembers those of deleted folders, and would delete the folder again.
func (a *account) uniteFolders(ctx context.Context, names []string) (err error) {
	for _, name := range names {
		guid := newGUID()
		a.pair.Logger.Info("merging a folder that both servers have created", "mailbox", a.user, "folder", name)
		for _, s := range bothSides {
			err = errors.Join(err, a.on(s).Update(ctx, name, mailbox.Change{GUID: guid}))
		}
	}
	return err
}

// newGUID returns 16 bytes in hexadecimal, with 80 random bits.
func newGUID() string { return fmt.Sprintf("%.16x", rand.Text()) }

// findConflicts returns the names under which the servers have unrelated folders. A folder that the
// other server knows by another name was renamed, which Dovecot can synchronize.
func (f folders) findConflicts() (names []string) {
	uses := map[string]int{}
	for _, ofSide := range f {
		for _, one := range ofSide {
			uses[one.GUID]++
		}
	}

	for _, name := range f[local].listNames() {
		if uses[f[local][name].GUID] == 1 && uses[f[peer][name].GUID] == 1 {
			names = append(names, name)
		}
	}
	return names
}
