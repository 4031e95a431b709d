package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file verifies each push. "doveadm sync" can report success without
// having copied everything, and it treats a lost file as a deletion.

// verifyPush checks the outcome of a push. It takes both servers' folder status
// from before the push, and returns their status after it. It compares all
// messages if the folder counters differ or isComparisonDue is set, as it is
// for a full (non-incremental) push.
//
// If it returns an error, the push must not be recorded.
func (j *job) verifyPush(ctx context.Context, before statusBySide, isComparisonDue bool) (after statusBySide, err error) {
	active, passive := j.active, j.passive
	if after, err = j.readFolders(ctx); err != nil {
		return after, err
	}
	if after, err = j.alignACLs(ctx, after); err != nil {
		return after, err
	}

	// Check for three kinds of damage that the sync itself may have done:
	// confusing a recreated folder with the old one, replicating the loss of a
	// file, and assigning UIDs on the passive server that the active one hasn't
	// used yet. renewReplacedFolderIDs and reseedOvertaking repair what they
	// find, but still return an error so that we push again.
	if err := j.renewReplacedFolderIDs(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := j.checkNothingVanished(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := j.reseedOvertaking(ctx, after); err != nil {
		return after, err
	}

	// The user may have changed the mailbox during the sync, so the passive
	// server can match the active one's status from either before or after it.
	countersMatch := after[passive].equalIgnoringModSeq(before[active]) || after[passive].equalIgnoringModSeq(after[active])
	if isComparisonDue || !countersMatch {
		return after, j.compareMessages(ctx, before[active], after)
	}
	return after, nil
}

// checkNothingVanished returns errVanished if mail may have been lost during
// the push. before is the active server's status before the push. The counters
// alone can't tell a loss from a "doveadm expunge", so if they don't add up, it
// lists all messages and checks each one for loss (see damage.go).
func (j *job) checkNothingVanished(ctx context.Context, before status, after statusBySide) error {
	// Counters that go backward mean a restored backup or a lost index.
	if after[j.active].isBehind(before) {
		return errVanished
	}

	// Each message that left the user's folders should have added a tombstone
	// to Expunged. A negative count means surplus tombstones, which aren't a
	// loss.
	if after[j.active].countUnexplainedDepartures(before) <= 0 {
		return nil
	}
	// NeedsMerge stays set until the push that follows a merge is recorded, so
	// this is that push. A merge can spread a loss in either direction, so fail
	// now and let the retry check both servers for damage.
	if j.checkpoint.NeedsMerge {
		return errVanished
	}

	// New mail that only the passive server has also fails the check, since
	// another push could discard it. An error from examine only matters if it
	// found neither problem.
	found, err := j.examine(ctx, after, trustingIndex)
	isDamaged := found.isDamaged(j.active) || found.isDamaged(j.passive)
	if isDamaged || len(found.passiveOnly) > 0 {
		return errVanished
	}
	if err != nil {
		return err
	}
	return j.keepMassDisappearance(ctx, found.vanishedShared)
}

// equalIgnoringModSeq reports whether both statuses have the same folders, with
// the same identities, message counts and UIDNEXT values. HighestModSeq can
// differ even between folders that are in sync.
func (now status) equalIgnoringModSeq(other status) bool {
	return maps.EqualFunc(now, other, func(a, b folder) bool {
		a.HighestModSeq = b.HighestModSeq
		return a == b
	})
}

// compareMessages lists the messages in the user's own folders, and returns
// errDiffers unless the passive server has caught up with before, the active
// server's status before the push. after is the status of both servers after
// the push.
func (j *job) compareMessages(ctx context.Context, before status, after statusBySide) error {
	all, err := j.fetchOwnFolders(ctx, BothSides, indexedFields)
	if err != nil {
		return err
	}

	// We only replicate the namespace that contains INBOX, so fail if the user
	// has mail in another one. To find out, fetch the folder name (doveadm's
	// "mailbox" field) of the first message in every personal folder, and look
	// it up in a status, which only covers the replicated ones. Ignore errors:
	// this query also opens virtual folders and shared inboxes, and a problem
	// there shouldn't block replication.
	firstMessages, _ := mailbox.Fetch[message](ctx, j.clientOn(j.active), "mailbox", // fields
		mailbox.FirstOfEachFolder(), mailbox.ShortListing)

	now, err := j.readStatus(ctx, j.active, j.FolderPatterns...)
	if err != nil {
		return err
	}

	for _, m := range firstMessages {
		isOwn := now[m.Folder].GUID != "" || before[m.Folder].GUID != ""
		if !isOwn && !j.IsForeign(m.Folder) { // not shared or public, so it's the user's mail, but we'd never replicate it
			return fmt.Errorf("folder %s is outside the INBOX namespace", m.Folder)
		}
	}

	difference, diverged := findDifference(before, now, after[j.passive], all, j.active)
	if difference == "" {
		return nil
	}
	return errors.Join(fmt.Errorf("%w: %s", errDiffers, difference), j.reseedDiverged(ctx, diverged))
}

// findDifference describes a change that the push should have replicated but
// didn't, or returns "" if there is none. If the folders match but some
// messages don't, diverged contains the affected passive folders.
//
// The inputs were read in this order:
//
//  1. before, the active server's status before the push
//  2. passive, the passive server's status after the push
//  3. all, the messages on both servers
//  4. now, the active server's status again
//
// Changes that the user made between before and now don't have to have been
// replicated.
func findDifference(before, now, passive status, all copies, active Side) (difference string, diverged status) {
	activeBefore, activeNow, onPassive := before.byGUID(), now.byGUID(), passive.byGUID()

	for guid, f := range activeBefore {
		c := onPassive[guid]
		hasKeptName := activeNow[guid].Name == f.Name // false if the user has since renamed or deleted it
		isSameFolder := c.Name == f.Name && c.UIDValidity == f.UIDValidity
		isUpToDate := f.UIDNext <= c.UIDNext && c.UIDNext <= activeNow[guid].UIDNext
		isEqual := isSameFolder && isUpToDate
		if hasKeptName && !isEqual {
			return fmt.Sprintf("%s has UIDVALIDITY %d and UIDNEXT %d instead of %d and %d",
				f.Name, c.UIDValidity, c.UIDNext, f.UIDValidity, f.UIDNext), nil
		}
	}

	// Index each server's messages, so that we can look up their counterparts.
	// A folder that's missing from activeBefore, activeNow or onPassive has
	// zero counters there.
	bySide := [2]map[copyKey]*message{{}, {}}
	for i, m := range all {
		bySide[m.side][m.key()] = &all[i]
	}

	diverged = status{}
	for _, m := range all {
		other, isOnBoth := bySide[m.side.Other()][m.key()]
		old, isKnown := activeBefore[m.FolderGUID]

		// The passive server must have a message that existed before the push.
		// It must also have a newer one whose UID its folder has already
		// passed, since new mail can't be given a UID below UIDNEXT.
		shouldBeCopied := m.side == active && m.UID < max(old.UIDNext, onPassive[m.FolderGUID].UIDNext)
		isMissing := shouldBeCopied && !isOnBoth

		// Any change to a folder raises its HighestModSeq, so equal counters
		// mean that the user hasn't touched it since the push began. Both
		// copies must then match exactly.
		isUnchanged := isKnown && old == activeNow[m.FolderGUID]
		isEqual := isOnBoth && m.hasFlagsOf(*other)
		isStale := isUnchanged && !isEqual

		if isMissing || isStale {
			difference = fmt.Sprintf("UID %d in folder %s differs", m.UID, m.Folder)
			if f, exists := onPassive[m.FolderGUID]; exists {
				diverged[f.Name] = f
			}
		}
	}
	return difference, diverged
}
