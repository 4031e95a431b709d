package replication

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// The sync rules detect a loss by finding the surviving copies on the other
// server, so they're satisfied with two empty mailboxes. This file compares both
// servers with what the mailbox used to hold instead. It's wiped if neither has
// half of that mail, or tombstones to show that it was deleted.
//
// A wipe is only reported. There's nothing left to protect, so replication
// continues. The report ends when most of the mail is back, or an admin accepts
// the loss.

// inventory describes the mail that the mailbox should have.
type inventory struct {
	At time.Time `json:"At"` // start of the last verified push, or time of a later archive
	// Folders is the active server's status at that time. It's nil as long as
	// checkpoint.Folders has the same information.
	Folders status `json:"Folders"`
	// Lost is the number of messages in Folders if the mailbox is wiped, and
	// otherwise zero. While it's set, the inventory isn't updated.
	Lost int `json:"Lost"`
}

// checkWiped records whether the mailbox is wiped. f is the current status of
// both servers. Call it before anything overwrites the checkpoint's status.
func (j *job) checkWiped(ctx context.Context, f statusBySide) error {
	expected, wasWiped := j.checkpoint.Inventory.Folders, j.checkpoint.Inventory.Lost > 0
	if expected == nil {
		expected = j.checkpoint.Folders[j.active]
	}
	purged := j.ListPurgedFolders()
	total := expected.countLive()
	for _, name := range purged {
		total -= expected[name].Messages
	}

	// Only list the messages if both servers' counters are suspicious. An
	// unlisted user's files may well have been deleted on purpose.
	mayBeLostOnActive := f[j.active].isBehind(expected) || f[j.active].countUnexplainedDepartures(expected) > 0
	mayBeLostOnPassive := f[j.passive].isBehind(j.checkpoint.Folders[j.passive]) || 2*f[j.passive].countLive() < total
	isSuspect := total > 0 && mayBeLostOnActive && mayBeLostOnPassive && !j.IsUnlisted
	if !isSuspect && !wasWiped {
		return nil
	}
	all, err := j.fetchOwnAndRemoved(ctx, BothSides, datedFields)
	if err != nil {
		return err
	}

	// Mail that was imported or reindexed has a new UID, but keeps its date.
	// Once the mailbox is wiped, new tombstones can only be for new mail.
	var accounted [2]number
	byGUID, isOld := expected.byGUID(), j.checkpoint.isOldFunc(nil)
	for _, m := range all {
		isExpected := m.wasAlreadyIn(byGUID[m.FolderGUID]) || int64(m.Received) < j.checkpoint.Inventory.At.Unix()
		isPresent := m.isLive() && isExpected && !slices.Contains(purged, m.Folder)
		isDeleted := !m.isLive() && !isOld(m) && !wasWiped
		if isPresent || isDeleted {
			accounted[m.side]++
		}
	}

	switch isWiped := 2*max(accounted[Local], accounted[Peer]) < total; {
	case isWiped && !wasWiped:
		j.Logger.Warn("mail has disappeared from both servers", "mailbox", j.user, "messages", total)
		j.checkpoint.markWiped(expected, int(total))
	case !isWiped && wasWiped:
		j.checkpoint.clearWiped(j.Began)
	}
	return nil
}

// describeWipe tells an admin what to do about a wiped mailbox.
func (j *job) describeWipe() string {
	return fmt.Sprintf("Mailbox %s had %d messages at %s, but most are gone from both servers.\n"+
		`See "Mail is gone from both servers" in docs/operations/restore-mail.md.`,
		j.user, j.checkpoint.Inventory.Lost, j.checkpoint.Inventory.At.Format(time.DateTime))
}
