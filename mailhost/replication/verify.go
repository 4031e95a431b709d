package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// "doveadm sync" can report success without having copied everything, and takes a lost file for a deletion. So each push is verified.

// verifyPush returns the status of the folders after a push, or an error if the push must not be recorded. It compares all messages
// if isComparisonDue is set, or if the counters differ.
func (j *job) verifyPush(ctx context.Context, before folders, isComparisonDue bool) (after folders, err error) {
	active, passive := j.active, j.passive
	if after, err = j.readFolders(ctx); err != nil {
		return after, err
	}

	// Look for harm that the run itself can have done.
	if err := j.reseedReplaced(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := j.checkNothingVanished(ctx, before[active], after); err != nil {
		return after, err
	}
	if err := j.reseedOvertaking(ctx, after); err != nil {
		return after, err
	}

	// The user goes on working, so the passive server may have the state from before the run, or from after it.
	hasSameShape := after[passive].hasShapeOf(before[active]) || after[passive].hasShapeOf(after[active])
	if isComparisonDue || !hasSameShape {
		return after, j.compareMessages(ctx, before[active], after)
	}
	return after, nil
}

// checkNothingVanished returns errVanished if the active server may have lost mail since its status before. The counters also
// suggest a loss after each "doveadm expunge", so the rules for damage decide.
func (j *job) checkNothingVanished(ctx context.Context, before status, after folders) error {
	if after[j.active].isBehind(before) {
		return errVanished
	}

	// countUnexplained is positive if more messages have left the user's folders than Expunged has gained.
	if after[j.active].countUnexplained(before) <= 0 {
		return nil
	}
	if j.last.NeedsMerge { // the merge is repeated, because it may have carried a loss in either direction
		return errVanished
	}

	found, err := j.examine(ctx, after, trustingIndex)
	isDamaged := found.isDamaged(j.active) || found.isDamaged(j.passive)
	if isDamaged || len(found.own) > 0 {
		return errVanished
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
func (j *job) compareMessages(ctx context.Context, before status, after folders) error {
	all, err := j.fetchOwn(ctx, BothSides, placeFields)
	if err != nil {
		return err
	}

	// The first message of each personal folder shows whether the user has a further namespace. Errors are ignored, because this query
	// also opens virtual folders and shared inboxes, whose trouble must not stop the copying.
	samples, _ := mailbox.Fetch[message](ctx, j.on(j.active), "mailbox", mailbox.FirstOfEachFolder(), mailbox.ShortListing)

	now, err := j.readStatus(ctx, j.active, j.Patterns...)
	if err != nil {
		return err
	}

	for _, m := range samples {
		isOwn := now[m.Folder].GUID != "" || before[m.Folder].GUID != ""
		if !isOwn && !j.IsForeign(m.Folder) { // no job would copy such a folder
			return fmt.Errorf("folder %s is outside the INBOX namespace", m.Folder)
		}
	}

	difference, diverged := findDifference(before, now, after[j.passive], all, j.active)
	if difference == "" {
		return nil
	}
	return errors.Join(fmt.Errorf("%w: %s", errDiffers, difference), j.reseedDiverged(ctx, diverged))
}

// findDifference describes something that a push should have copied, or returns "". before and now are the status of the
// active server before the push and after the listing. Changes between these two times need not have arrived.
//
// If only messages differ, diverged has the affected passive folders.
func findDifference(before, now, passive status, all copies, active Side) (difference string, diverged status) {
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
				f.Name, c.UIDValidity, c.UIDNext, f.UIDValidity, f.UIDNext), nil
		}
	}

	// Compare the messages.
	stored := [2]map[place]*message{{}, {}}
	for i, m := range all {
		stored[m.side][m.place()] = &all[i]
	}

	diverged = status{}
	for _, m := range all {
		other, isOnBoth := stored[m.side.Other()][m.place()]
		old, isKnown := was[m.FolderGUID]

		// A message is missing if it was there before the push, or if the passive folder has passed its UID.
		shouldBeCopied := m.side == active && m.UID < max(old.UIDNext, copied[m.FolderGUID].UIDNext)
		isMissing := shouldBeCopied && !isOnBoth

		// In a folder that the user has not touched meanwhile, each difference counts.
		isUnchanged := isKnown && old == is[m.FolderGUID]
		isEqual := isOnBoth && m.hasFlagsOf(*other)
		isStale := isUnchanged && !isEqual

		if isMissing || isStale {
			difference = fmt.Sprintf("UID %d in folder %s differs", m.UID, m.Folder)
			if f, exists := copied[m.FolderGUID]; exists {
				diverged[f.Name] = f
			}
		}
	}
	return difference, diverged
}
