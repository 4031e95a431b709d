package replication

import (
	"context"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// When a message disappears from the active server without leaving a tombstone,
// we can't tell whether its file was lost or a script deleted it on purpose.
// The passive server therefore quarantines its copy for an admin to review, and
// replication continues, so a false alarm only costs a warning. If many
// messages are missing (isMassLoss), sync.go suspends replication of the
// mailbox instead.
//
// Quarantine folders are hidden from the user, like RemovedFolder. There's one
// per original folder, named with a prefix and that folder's GUID. This lets us
// restore mail to the right place without a checkpoint, even if the user has
// renamed the folder.

const (
	quarantinePrefix = dovecot.RemovedPrefix + "quarantine-" // awaiting review; never expired or trimmed to the quota
	acceptedPrefix   = dovecot.RemovedPrefix + "accepted-"   // loss accepted by an admin or by keepMassDisappearance; expires

	// unknownOrigin replaces the GUID in a quarantine folder's name if the
	// original folder is unknown. Such mail is restored to INBOX.
	unknownOrigin = "unknown"
)

// A loss is too large to quarantine if it exceeds maxQuarantine messages, or if
// it exceeds both smallLoss messages and half the mailbox.
const smallLoss, maxQuarantine = 10, 100

// isMassLoss reports whether too many messages are missing to quarantine them.
// newlyLost is the number that this job found. Messages already in quarantine
// count too, because a failing disk or a slow "rm -r" can spread a loss over
// many jobs.
func (j *job) isMassLoss(newlyLost int) bool {
	// The status at the last push excludes messages that were already
	// quarantined, so add them back.
	originalCount := int(j.checkpoint.Folders[j.active].countLive()) + j.checkpoint.Quarantined
	missing := j.checkpoint.Quarantined + newlyLost
	isMostOfMailbox := missing > smallLoss && missing > originalCount/2
	return missing > maxQuarantine || isMostOfMailbox
}

// quarantine moves messages into quarantine, where the next push can't remove
// them. lost holds the passive server's copies of the messages that the active
// server has lost.
func (j *job) quarantine(ctx context.Context, lost copies) error {
	// If there has been a failover, the passive server may now be serving users.
	if err := j.confirmRolesUnchanged(ctx); err != nil {
		return err
	}

	j.Logger.Warn("messages disappeared from the active server, quarantining them on the passive server",
		"mailbox", j.user, "messages", len(lost))
	// The mail isn't being deleted, so the move leaves no tombstones.
	if err := j.hideMessages(ctx, byMoveWithoutTombstones, quarantinePrefix, lost); err != nil {
		return err
	}
	j.checkpoint.addQuarantined(len(lost))
	return nil
}

// hideMessages moves or copies each message, as specified by how, to a hidden
// folder on the same server. The folder's name is prefix followed by the
// original folder's GUID.
func (j *job) hideMessages(ctx context.Context, how mailbox.Transfer, prefix string, messages copies) error {
	for origin, group := range messages.groupBy(message.originGUID) {
		if err := j.transfer(ctx, how, prefix+origin, buildQueries(group)...); err != nil {
			return err
		}
	}
	return nil
}

// originGUID returns the GUID of the user folder that m is in or came from, or
// unknownOrigin.
func (m message) originGUID() string {
	for _, prefix := range []string{quarantinePrefix, acceptedPrefix, heldPrefix} {
		if origin, isQuarantined := strings.CutPrefix(m.Folder, prefix); isQuarantined {
			return origin
		}
	}

	switch {
	case m.isLive():
		return m.FolderGUID
	case m.origin != "":
		return m.origin
	}
	return unknownOrigin
}

// restoreTarget returns the name of the folder to restore m to. now is the
// current status of both servers. It prefers the original folder's name on the
// active server, then any other name that we know it by, and finally INBOX.
func (j *job) restoreTarget(m message, now statusBySide) string {
	origin := m.originGUID()
	for _, known := range []status{now[j.active], now[j.passive], j.checkpoint.Folders[j.active]} {
		for _, f := range known {
			if f.GUID == origin {
				return f.Name
			}
		}
	}

	if i := slices.IndexFunc(j.checkpoint.FormerFolders, func(f folder) bool { return f.GUID == origin }); i >= 0 {
		return j.checkpoint.FormerFolders[i].Name
	}
	return "INBOX"
}

// countUnder returns the total number of messages, on both servers, in
// folders whose names start with prefix. The receiver must be a status of the
// hidden folders, not the user's.
func (hidden statusBySide) countUnder(prefix string) (count int) {
	for _, ofServer := range hidden {
		for name, f := range ofServer {
			if strings.HasPrefix(name, prefix) {
				count += int(f.Messages)
			}
		}
	}
	return count
}

// fetchQuarantined lists the messages in hidden folders whose names start with
// prefix. It queries both servers, since they may have swapped roles after the
// mail was quarantined.
func (a *mailAccess) fetchQuarantined(ctx context.Context, prefix string) (copies, error) {
	return a.fetchFolders(ctx, BothSides, messageFields, prefix+"*")
}

// restoreQuarantined returns mail to the user's folders on the active server,
// and reports how many messages it restored. prefix, either quarantinePrefix or
// acceptedPrefix, selects the hidden folders to empty. It's safe to retry,
// because it skips messages that the user already has.
func (j *job) restoreQuarantined(ctx context.Context, prefix string) (count int, err error) {
	quarantined, err := j.fetchQuarantined(ctx, prefix)
	if err != nil || len(quarantined) == 0 {
		return 0, err
	}

	// List the mail that the user already has. An index can include a message
	// whose file is lost, and if we trusted it, we'd destroy the quarantined
	// copy without restoring it. tryDropLostEntries removes such entries by
	// opening every message. If it fails, treat all messages as missing, even
	// though that may create duplicates.
	var present copies
	if j.tryDropLostEntries(ctx) {
		if present, err = j.fetchOwnFolders(ctx, []Side{j.active}, messageFields); err != nil {
			return 0, err
		}
	}
	now, err := j.readFolders(ctx)
	if err != nil {
		return 0, err
	}

	// The restored mail is on only one server until the next push, so hold the
	// quarantined copies rather than destroy them.
	targetFolder := func(m message) string { return j.restoreTarget(m, now) }
	missing := excludePresent(quarantined, present.filter(message.isLive), targetFolder)
	if err := j.restoreMail(ctx, missing, targetFolder); err != nil {
		return 0, err
	}
	j.checkpoint.forceTidy(j.passive) // any tombstones of the restored mail are now redundant
	return len(missing), j.hideMessages(ctx, byMoveWithoutTombstones, heldPrefix, quarantined)
}

// excludePresent returns the messages in candidates that can be restored
// without creating duplicates. present lists the mail that the user has now.
//
// It omits a message that's already in its target folder, or that the cluster
// has since resubmitted. It returns at most one copy of a message per target
// folder.
func excludePresent(candidates, present copies, targetFolder func(message) string) (missing copies) {
	type folderEntry struct{ folder, guid string }
	isFiled := map[folderEntry]bool{}
	for _, m := range present {
		isFiled[folderEntry{folder: m.Folder, guid: m.GUID}] = true
	}
	resubmitted := present.filter(func(m message) bool { return m.stamp.Repeated })

	for _, m := range candidates {
		target := folderEntry{folder: targetFolder(m), guid: m.GUID}
		// A resubmitted message has the original's queue ID in its stamp, but a new
		// GUID.
		isResubmitted := resubmitted.has(func(o message) bool { return o.stamp.ID == m.stamp.ID && o.GUID != m.GUID })
		if !isFiled[target] && !isResubmitted {
			missing = append(missing, m)
			isFiled[target] = true
		}
	}
	return missing
}
