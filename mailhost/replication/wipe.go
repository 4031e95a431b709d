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
	purged := j.ListPurgedFolders()
	countKept := func(folders status) number {
		count := folders.countLive()
		for _, name := range purged {
			count -= folders[name].Messages
		}
		return count
	}

	expected, wasWiped := j.checkpoint.Inventory.Folders, j.checkpoint.Inventory.Lost > 0
	total := countKept(expected)
	if expected == nil {
		// The active server's index may have listed a lost file that the push
		// couldn't copy. That's no loss on both servers.
		expected = j.checkpoint.Folders[j.active]
		total = min(countKept(expected), countKept(j.checkpoint.Folders[j.passive]))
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
	var accounted [2]number
	byGUID := expected.byGUID()
	for _, m := range all {
		isExpected := m.wasAlreadyIn(byGUID[m.FolderGUID]) || int64(m.Received) < j.checkpoint.Inventory.At.Unix()
		if m.isLive() && isExpected && !slices.Contains(purged, m.Folder) {
			accounted[m.side]++
		}
	}

	// Once the mailbox is wiped, only new mail can be deleted or quarantined.
	if !wasWiped {
		explained, err := j.countExplainedAbsences(ctx, all, f, expected)
		if err != nil {
			return err
		}
		accounted[Local] += explained[Local]
		accounted[Peer] += explained[Peer]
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

// countExplainedAbsences returns how many messages each server has deleted or
// quarantined since the inventory, whose status is expected. all lists the user's
// own folders and RemovedFolder, and f is the status of both servers.
func (j *job) countExplainedAbsences(ctx context.Context, all copies, f statusBySide, expected status) (count [2]number, err error) {
	quarantined, err := j.fetchFolders(ctx, BothSides, datedFields, quarantinePrefix+"*")
	if err != nil {
		return count, err
	}
	isRecent := func(m message) bool { return int64(m.Saved) >= j.checkpoint.Inventory.At.Unix() }
	tombstones := all.without(message.isLive).without(j.checkpoint.isOldFunc(nil))
	for _, m := range slices.Concat(tombstones, quarantined.filter(isRecent)) {
		count[m.side]++
	}

	// Other users delete from a shared folder without leaving tombstones. As in
	// the loss rules, that's no excuse if a counter has decreased.
	onActive := f[j.active]
	if onActive.isBehind(expected) {
		return count, nil
	}
	purged, before := j.ListPurgedFolders(), expected.byGUID()
	for _, name := range onActive.names() {
		now := onActive[name]
		departed := min(now.countDepartedSince(before[now.GUID]), before[now.GUID].Messages)
		if departed <= 0 || now.IsExpunged || slices.Contains(purged, name) {
			continue
		}

		isShared, err := j.isShared(ctx, f, now.GUID)
		if err != nil {
			return count, err
		}
		if isShared {
			count[j.active] += departed
		}
	}
	return count, nil
}

// describeWipe tells an admin what to do about a wiped mailbox.
func (j *job) describeWipe() string {
	return fmt.Sprintf("Mailbox %s had %d messages at %s, but most are gone from both servers.\n"+
		`See "Mail is gone from both servers" in docs/pair/restore-mail.md.`,
		j.user, j.checkpoint.Inventory.Lost, j.checkpoint.Inventory.At.Format(time.DateTime))
}
