package replication

import (
	"context"
	"errors"
	"slices"
	"time"
)

// Mail can legitimately disappear without a tombstone from two kinds of folder:
//
//   - Purged folders, which an admin has declared are emptied by the site's own
//     scripts.
//   - Shared folders, meaning those from which another user may expunge mail.
//     Dovecot leaves no tombstone in the owner's mailbox when they do.
//
// Such a loss is treated as a deletion. A colleague who empties a shared folder
// looks just like a disk that loses it, though, so we keep that mail for longer.

// maxDisappearanceGap is the longest pause between two disappearances from
// shared folders for them to count as one, as with a slow "rm -r".
const maxDisappearanceGap = 5 * time.Minute

// excludeExpectedLosses filters lost, dropping messages from purged and shared
// folders. It returns the rest, and those that it dropped from shared folders.
// lost holds the passive server's copies of the messages that the active server
// is missing, and now is the current status of both servers.
func (j *job) excludeExpectedLosses(ctx context.Context, now statusBySide, lost copies) (rest, shared copies, err error) {
	if len(lost) == 0 {
		return nil, nil, nil
	}

	purgedFolders := j.ListPurgedFolders()
	atLastPush := j.checkpoint.Folders[j.passive].byGUID()
	// A failed sync may already have moved some lost messages to the passive
	// server's RemovedFolder, which doesn't record where they came from. So
	// count the messages that have left the folders with expected losses on
	// that server since the last push.
	var leftPurged, leftShared number
	for _, name := range now[j.active].names() {
		guid := now[j.active][name].GUID
		isInFolder := func(m message) bool { return m.FolderGUID == guid }
		departed := now[j.passive].byGUID()[guid].countDepartedSince(atLastPush[guid])

		switch {
		case departed <= 0 && !lost.has(isInFolder):
		case slices.Contains(purgedFolders, name):
			lost, leftPurged = lost.without(isInFolder), leftPurged+departed
		case j.checkpoint.isSuspended():
			// Whatever damaged the mailbox has probably affected its shared
			// folders too, and lifting the suspension archives the passive
			// mailbox, which has the only remaining copies.
		default:
			isShared, err := j.isShared(ctx, now, guid)
			if err != nil {
				return nil, nil, err
			}
			if isShared {
				shared = append(shared, lost.filter(isInFolder)...)
				lost, leftShared = lost.without(isInFolder), leftShared+departed
			}
		}
	}

	// If that accounts for all the lost messages in RemovedFolder, drop them.
	// Otherwise we can't tell which ones to drop, so keep them all.
	isRemoved := func(m message) bool { return m.isRemoved }
	removed := lost.filter(isRemoved)
	if number(len(removed)) > leftPurged+leftShared {
		return lost, shared, nil
	}
	if leftShared > 0 {
		shared = append(shared, removed...)
	}
	return lost.without(isRemoved), shared, nil
}

// isShared reports whether another user may expunge mail from the folder with
// the given GUID. now is the current status of both servers. The passive
// server's ACL counts too, because it still has a right that was revoked since
// the last push.
func (a *mailAccess) isShared(ctx context.Context, now statusBySide, guid string) (bool, error) {
	if !a.HasShared || !a.HasACLPlugin {
		return false, nil
	}

	for _, s := range []Side{a.active, a.passive} {
		if f, exists := now[s].byGUID()[guid]; exists {
			if isShared, err := a.clientOn(s).OthersMayExpunge(ctx, f.Name); isShared || err != nil {
				return isShared, err
			}
		}
	}
	return false, nil
}

// keepMassDisappearance treats mail that has vanished from shared folders as an
// accepted loss, once there's more than smallLoss messages of it. It can then
// be listed and recovered until it expires, but causes no warning. vanished
// holds the passive server's copies.
//
// It copies the mail rather than moving it, so that the folder status that the
// caller has read remains valid.
func (j *job) keepMassDisappearance(ctx context.Context, vanished copies) error {
	if len(vanished) == 0 || j.checkpoint.addVanished(vanished, time.Now()) <= smallLoss {
		return nil
	}

	accepted, err := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, acceptedPrefix+"*")
	unkept := vanished.except(accepted) // an earlier attempt may have copied some
	if err != nil || len(unkept) == 0 {
		return err
	}

	if err := j.checkRoomToKeep(ctx, unkept); err != nil {
		j.Logger.Warn("many messages disappeared from shared folders, cannot keep them for 30 days",
			"mailbox", j.user, "messages", len(unkept), "error", err)
		return nil
	}

	j.Logger.Info("many messages disappeared from shared folders, keeping them for 30 days", "mailbox", j.user, "messages", len(unkept))
	if err := j.hideMessages(ctx, byCopyWithoutTombstones, acceptedPrefix, unkept); err != nil {
		return err
	}
	j.checkpoint.addAccepted(len(unkept))
	return nil
}

// checkRoomToKeep returns an error if the passive server's accepted losses
// already exceed the user's quota, or messages wouldn't fit. Without a limit,
// a user could fill the disk by repeatedly having a shared folder emptied. We
// don't make room by destroying older losses, which may be last copies. It
// returns nil if it can't tell.
func (j *job) checkRoomToKeep(ctx context.Context, messages copies) error {
	if excess, _ := j.findOverQuota(ctx, j.passive, acceptedPrefix+"*"); len(excess) > 0 { // best effort
		return errors.New("the mail that is already kept exceeds the user's quota")
	}
	if err := checkDisks(ctx, j.clientOn(j.passive), "passive"); err != nil {
		return err
	}

	return j.checkRoomToCopy(ctx, "a copy of the messages", func() (size number) {
		for _, q := range buildQueries(messages) {
			sized, _ := j.fetch(ctx, []Side{q.side}, sizedFields, q.Query) // best effort
			for _, m := range sized {
				size += m.Size
			}
		}
		return 2 * size // the push then saves the originals among the removed mail
	})
}
