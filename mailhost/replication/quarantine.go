package replication

import (
	"context"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// A message can leave the active server without a tombstone. Its file may be lost, or a script may have deleted it
// on purpose. Only a person can know which. So the passive server quarantines its copy, and the copying goes on. A wrong guess
// then costs one warning. If many messages are missing, the mailbox is suspended instead: nothing is copied until an administrator decides.
//
// Mail is quarantined in the hidden namespace, beside RemovedFolder, in one folder for each folder that it comes from. The
// name of such a folder has a prefix and the GUID of its origin. So the mail does not depend on a checkpoint, and returns to
// the right folder also after the user has renamed that.

const (
	quarantinePrefix = dovecot.RemovedPrefix + "quarantine-" // neither expires nor is trimmed
	acceptedPrefix   = dovecot.RemovedPrefix + "accepted-"   // an administrator has accepted the loss; it expires after acceptedTime

	// unknownOrigin takes the place of the GUID if nothing shows the folder. Such mail returns to INBOX.
	unknownOrigin = "unknown"
)

// A mass loss has more than quarantineMax messages, or more than quarantineMin that were most of the mailbox.
const quarantineMin, quarantineMax = 10, 100

// isMassLoss reports whether too many messages are missing to quarantine them. Earlier losses count too, because a
// failing disk or a slow "rm -r" spreads its damage over many rounds.
func (j *job) isMassLoss(lost int) bool {
	// j.last.Folders is the status at the last push, which no longer includes the messages that are quarantined already.
	had := int(j.last.Folders[j.active].countShown()) + j.last.Quarantined
	missing := j.last.Quarantined + lost
	isMost := missing > quarantineMin && missing > had/2
	return missing > quarantineMax || isMost
}

// quarantine hides messages of the passive server, so that the next push cannot remove them.
func (j *job) quarantine(ctx context.Context, lost copies) error {
	if err := j.confirmRoles(ctx); err != nil {
		return err
	}

	j.Logger.Warn("messages disappeared from the active server, quarantining them on the passive server",
		"mailbox", j.user, "messages", len(lost))
	if err := j.hideMessages(ctx, bySilentMove, quarantinePrefix, lost); err != nil {
		return err
	}
	j.last.addQuarantined(len(lost))
	return nil
}

// hideMessages moves or copies messages into the hidden folders with a prefix on their own server.
func (a *account) hideMessages(ctx context.Context, how mailbox.Transfer, prefix string, messages copies) error {
	for origin, some := range messages.sortInto(message.findOrigin) {
		if err := a.transfer(ctx, how, prefix+origin, buildQueries(some)...); err != nil {
			return err
		}
	}
	return nil
}

// findOrigin returns the GUID of the user's folder to which a message belongs, or unknownOrigin.
func (m message) findOrigin() string {
	for _, prefix := range []string{quarantinePrefix, acceptedPrefix} {
		if origin, isQuarantined := strings.CutPrefix(m.Folder, prefix); isQuarantined {
			return origin
		}
	}

	switch {
	case m.isInFolder():
		return m.FolderGUID
	case m.origin != "":
		return m.origin
	}
	return unknownOrigin
}

// restoreTarget returns the folder to which a message returns. now is the status of both servers.
func (j *job) restoreTarget(m message, now folders) string {
	origin := m.findOrigin()
	for _, known := range []status{now[j.active], now[j.passive], j.last.Folders[j.active]} {
		for _, f := range known {
			if f.GUID == origin {
				return f.Name
			}
		}
	}

	// j.last.Former remembers the names of folders that neither server has any more.
	if i := slices.IndexFunc(j.last.Former, func(f folder) bool { return f.GUID == origin }); i >= 0 {
		return j.last.Former[i].Name
	}
	return "INBOX"
}

// countQuarantined returns the number of messages that both servers have in the hidden folders with a prefix.
func (hidden folders) countQuarantined(prefix string) (count int) {
	for _, ofSide := range hidden {
		for name, f := range ofSide {
			if strings.HasPrefix(name, prefix) {
				count += int(f.Messages)
			}
		}
	}
	return count
}

// fetchQuarantined lists the hidden folders with a prefix. It asks both servers, because they may have changed their roles.
func (a *account) fetchQuarantined(ctx context.Context, prefix string) (copies, error) {
	return a.fetchFolders(ctx, BothSides, messageFields, prefix+"*")
}

// restoreQuarantined returns the mail of the hidden folders with a prefix to the user, and returns the number of messages.
// It can be repeated after a failure, because it skips the messages that the user has already.
func (j *job) restoreQuarantined(ctx context.Context, prefix string) (count int, err error) {
	kept, err := j.fetchQuarantined(ctx, prefix)
	if err != nil || len(kept) == 0 {
		return 0, err
	}

	// An index can list a message whose file is lost. Its kept copy would then be destroyed without having returned. So no message
	// counts as present unless Dovecot could open all files, even if the user then gets one twice.
	var present copies
	if j.dropLostEntries(ctx) {
		if present, err = j.fetchOwn(ctx, []Side{j.active}, messageFields); err != nil {
			return 0, err
		}
	}
	now, err := j.readFolders(ctx)
	if err != nil {
		return 0, err
	}

	// Destroy the kept copies only after the user has the mail again.
	nameTarget := func(m message) string { return j.restoreTarget(m, now) }
	missing := leaveOutPresent(kept, present.with(message.isInFolder), nameTarget)
	if err := j.returnMail(ctx, missing, nameTarget); err != nil {
		return 0, err
	}
	return len(missing), j.destroy(ctx, kept)
}

// leaveOutPresent leaves out the kept messages that would be there twice: their folder has them again, or the Safety Net
// has delivered them again. It also leaves out second copies of a kept message.
func leaveOutPresent(kept, present copies, nameTarget func(message) string) (missing copies) {
	type filing struct{ folder, guid string }
	isFiled := map[filing]bool{}
	for _, m := range present {
		isFiled[filing{folder: m.Folder, guid: m.GUID}] = true
	}
	repeated := present.with(func(m message) bool { return m.stamp.Repeated })

	for _, m := range kept {
		target := filing{folder: nameTarget(m), guid: m.GUID}
		isSentAgain := repeated.has(func(o message) bool { return o.stamp.ID == m.stamp.ID && o.GUID != m.GUID })
		if !isFiled[target] && !isSentAgain {
			missing = append(missing, m)
			isFiled[target] = true
		}
	}
	return missing
}

// leaveOutExpected leaves out the lost messages of folders from which mail is expected to vanish without a tombstone.
func (j *job) leaveOutExpected(ctx context.Context, f folders, lost copies) copies {
	if len(lost) == 0 {
		return nil
	}

	// Look at each folder that has lost mail.
	cleaned := j.ListCleaned()
	recorded := j.last.Folders[j.passive].byGUID()
	removed := 0 // from such folders of the passive server, by a run that has failed
	for _, name := range f[j.active].listNames() {
		guid := f[j.active][name].GUID
		isInFolder := func(m message) bool { return m.FolderGUID == guid }
		left := f[j.passive].byGUID()[guid].countLeftSince(recorded[guid])

		isConcerned := left > 0 || lost.has(isInFolder)
		if isConcerned && j.isLossExpected(ctx, name, cleaned) {
			lost = lost.without(isInFolder)
			removed += int(left)
		}
	}

	// RemovedFolder does not record where a message was, so only the number can show that it was in such a folder.
	isRemoved := func(m message) bool { return m.isRemoved }
	if len(lost.with(isRemoved)) <= removed {
		return lost.without(isRemoved)
	}
	return lost
}

// isLossExpected reports whether mail may vanish from a folder without a tombstone. Sharing is no excuse in a suspended mailbox, because
// the damage has probably hit that folder too, and the end of the suspension archives the passive mailbox.
func (j *job) isLossExpected(ctx context.Context, name string, cleaned []string) bool {
	if slices.Contains(cleaned, name) {
		return true
	}
	return !j.last.isSuspended() && j.isShared(ctx, name)
}

// isShared reports whether the user shares a folder with others. Dovecot keeps no copy if another user deletes mail there.
func (a *account) isShared(ctx context.Context, name string) bool {
	if !a.HasShared {
		return false
	}

	isShared, _ := a.on(a.active).IsShared(ctx, name) // after an error, the messages count as lost
	return isShared
}
