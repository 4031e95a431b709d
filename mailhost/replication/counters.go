package replication

import (
	"context"
	"fmt"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// Listing all messages is costly, so most jobs read only the counters of the folders. Each message takes one UID, so UIDNext and
// the number of messages show how many have come into a folder, and how many have left it.

// uidBlock is the unit in which our hook raises UIDNext. A raise skips at least half a block.
const uidBlock = 1 << 16

// countGainedSince returns how many messages have come into a folder since an earlier status, which is zero for a new
// folder. After a raise, it counts only those that came later.
func (f folder) countGainedSince(was folder) number {
	gained := max(f.UIDNext, 1) - max(was.UIDNext, 1)
	if gained >= uidBlock/2 { // only a raise skips so many UIDs, and it ends at the start of a block
		return f.UIDNext % uidBlock
	}
	return gained
}

// countLeftSince returns how many messages have left a folder since an earlier status. f is zero for a deleted folder.
func (f folder) countLeftSince(was folder) number {
	if f.GUID == "" {
		return was.Messages
	}
	return max(was.Messages+f.countGainedSince(was)-f.Messages, 0)
}

// countUnexplained returns how many more messages have left the user's folders since an earlier status than have come
// into Expunged. These counters cost little, so they decide whether all messages are compared.
func (now status) countUnexplained(was status) number {
	count := -now.findExpunged().countGainedSince(was.findExpunged())

	earlier := was.byGUID()
	for _, f := range now {
		if !f.IsExpunged {
			count += f.countLeftSince(earlier[f.GUID])
		}
		delete(earlier, f.GUID)
	}

	// The remaining folders were deleted, with all their messages.
	for _, deleted := range earlier {
		if !deleted.IsExpunged {
			count += deleted.Messages
		}
	}
	return count
}

// mayHaveShrunk reports whether messages may have left a folder since an earlier status.
func (now status) mayHaveShrunk(was status) bool {
	hasDeletions := now.findExpunged() != was.findExpunged() // a deleted folder lowers countGone
	return hasDeletions || now.countGone() != was.countGone()
}

// mayHideLoss reports whether the counters cannot show that all mail of an earlier status is still there, or was deleted.
// passive is the present status of the other server.
func (now status) mayHideLoss(was, passive status) bool {
	present, copied := now.byGUID(), passive.byGUID()
	hasNewTombstones := now.findExpunged() != was.findExpunged()
	for _, old := range was {
		// A folder that is gone takes its counters along, so the tombstones of its new mail could make up for a loss.
		// Without new tombstones nothing can, and a folder that was empty has nothing to lose itself.
		_, exists := present[old.GUID]
		hadMail := old.Messages > 0 || copied[old.GUID].Messages > 0
		if !exists && (hasNewTombstones || hadMail) {
			return true
		}
	}
	return now.countUnexplained(was) != 0 || now.isBehind(was)
}

// isBehind reports whether a folder has gone back behind an earlier status, or has lost its identity. No user can do that.
func (now status) isBehind(was status) bool {
	present := now.byGUID()
	isAnyLeft := false
	for _, old := range was {
		f, exists := present[old.GUID]
		isUsedInbox := old.Name == "INBOX" && old.UIDNext > 1
		// After a deletion, Dovecot 2.4 can report too low a HighestModSeq for Expunged. No user changes flags there.
		hasLostChanges := f.HighestModSeq < old.HighestModSeq && !f.IsExpunged
		hasFallen := f.UIDNext < old.UIDNext || hasLostChanges
		switch {
		case !exists && isUsedInbox: // a user can delete any other folder
			return true
		case exists && hasFallen:
			return true
		}
		isAnyLeft = isAnyLeft || exists
	}

	// Dovecot may replace an inbox that was never used, but not all other folders with it.
	return !isAnyLeft && was.countShown() > 0
}

// findOnlyShrunk returns the GUID of the folder that messages have left since an earlier status, or "" unless there is exactly one.
func (now status) findOnlyShrunk(was status) (guid string) {
	present := now.byGUID()
	for _, old := range was {
		if old.IsExpunged || present[old.GUID].countLeftSince(old) == 0 {
			continue
		}
		if guid != "" {
			return ""
		}
		guid = old.GUID
	}
	return guid
}

// readFolders returns the status of the user's folders. If a side is behind its status at the last push (UIDNext or HighestModSeq
// has fallen, or folders are lost), readFolders reads that side again and believes the second reading. While another process
// writes to a Maildir, Dovecot can print too low a HighestModSeq once.
func (j *job) readFolders(ctx context.Context) (all folders, err error) {
	for _, s := range BothSides {
		all[s], err = j.readStatus(ctx, s, j.Patterns...)
		if err == nil && all[s].isBehind(j.last.Folders[s]) {
			all[s], err = j.readStatus(ctx, s, j.Patterns...)
		}
		if err != nil {
			return all, err
		}
	}

	j.noteSize(all)
	return all, nil
}

// readAllFolders sets j.hidden, and then returns the status of the user's folders. In this order, a removal that j.hidden shows
// is also in that status, which noteHidden relies on. One command cannot read both, because doveadm ignores other patterns beside "*".
func (j *job) readAllFolders(ctx context.Context) (own folders, err error) {
	for _, s := range BothSides {
		if j.hidden[s], err = j.readStatus(ctx, s, dovecot.RemovedPrefix+"*"); err != nil {
			return own, err
		}
	}
	return j.readFolders(ctx)
}

// fetchLatest returns the last messages of the folders that have changed on the active server, from both sides: the new
// ones, and some before them. If mail was sent again, it returns all recent messages, because a duplicate may be anywhere.
func (j *job) fetchLatest(ctx context.Context, f folders) (latest copies, err error) {
	// Old UIDs reveal a restored backup that has given them to new mail; see hasConflict. With a smaller number, the caller
	// would miss more such conflicts, and push as if the active server had lost nothing.
	const oldUIDs = 100

	for _, name := range f[j.active].listNames() {
		now, old := f[j.active][name], j.last.Folders[j.active][name]
		if now == old {
			continue
		}

		sides := []Side{j.active}
		if _, exists := f[j.passive][name]; exists { // otherwise Dovecot might create it there, with another GUID
			sides = BothSides
		}

		uids := fmt.Sprintf("%d:*", max(old.UIDNext-oldUIDs, 1))
		some, err := j.fetch(ctx, sides, messageFields, mailbox.InFolders(name).WithUIDs(uids))
		if err != nil {
			return nil, err
		}
		// A stamp is Repeated if the members have sent mail that the mailbox may have had already, as after a failover.
		if some.has(func(m message) bool { return m.stamp.Repeated && m.UID >= old.UIDNext }) {
			return j.fetchRecent(ctx, BothSides, lookBack)
		}
		latest = append(latest, some...)
	}
	return latest, nil
}
