package replication

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
)

// An old Maildir can contain files that Dovecot can't copy. Skipping them would
// leave mail unreplicated, so the mailbox keeps failing until an administrator
// fixes it. Dovecot's errors are too long for "mailraft status" and don't
// suggest a fix, so this file translates the ones we know.

// badFileError identifies a file or folder that blocks replication, and
// explains how to fix it.
type badFileError struct {
	advice string
	cause  error // Dovecot's original error, if any
}

// Error returns the advice without Dovecot's original error.
func (e badFileError) Error() string { return e.advice }

// Unwrap returns Dovecot's original error, if any.
func (e badFileError) Unwrap() error { return e.cause }

// badFiles lists the Dovecot errors that we recognize. Each advice is a format
// string that takes the server's role ("active" or "passive") and the name
// captured by pattern.
var badFiles = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{
		// Matches "... missing +r perm: /mail/ann/cur/123, dir owned by ...".
		// The path ends at a comma or a closing parenthesis.
		pattern: regexp.MustCompile(`(?m)missing \+[rx] perm: (/.*?)(?:, |\)$|\)[; ])`),
		advice:  "on the %s server, the mailbox owner cannot read %q; fix it with chown or chmod",
	},
	{
		// Matches "... failed: zlib.read(/mail/ann/cur/123): ...".
		pattern: regexp.MustCompile(`failed: \w+\.read\((/.*?/(?:cur|new)/[^/)]+)\): `),
		advice:  `on the %s server, the compressed file %q is corrupt; move it out of the Maildir`,
	},
	{
		pattern: regexp.MustCompile(`Mailbox (.*?): Failed to lookup mailbox status: Invalid mailbox name`),
		advice:  `on the %s server, the folder %q has an invalid name; remove any "~", ".." or trailing dot from its directory name`,
	},
}

// explainBadFile converts err, which came from side s, to a badFileError if it
// matches one of badFiles. Otherwise it returns err unchanged.
func (a *mailAccess) explainBadFile(s Side, err error) error {
	if err == nil {
		return nil
	}

	for _, known := range badFiles {
		if match := known.pattern.FindStringSubmatch(err.Error()); match != nil {
			return badFileError{advice: fmt.Sprintf(known.advice, s.RoleName(a.active), match[1]), cause: err}
		}
	}
	return err
}

// checkLinks returns a badFileError if one folder on side s is a symbolic link
// to another. folders is that side's current status. Call it before syncing.
//
// When doveadm finds two folders with the same GUID, it gives one of them a new
// one. With a link, both folders get the new GUID, so every sync would change
// it again, even on the active server.
func (a *mailAccess) checkLinks(ctx context.Context, s Side, folders status) error {
	foldersPerGUID := map[string]int{}
	for _, f := range folders {
		foldersPerGUID[f.GUID]++
	}

	for _, name := range folders.names() {
		if foldersPerGUID[folders[name].GUID] == 1 || name == "INBOX" { // INBOX is exempt because the whole Maildir may be a link
			continue
		}

		path, err := a.clientOn(s).SymlinkPath(ctx, name)
		if err != nil {
			return err
		}
		if path != "" {
			const advice = "on the %s server, %q is a symbolic link to another folder; remove the link with unlink, which keeps the mail"
			return badFileError{advice: fmt.Sprintf(advice, s.RoleName(a.active), path)}
		}
	}
	return nil
}

// renewCopiedFolderIDs gives a new GUID to each active folder that's a copy of
// a replicated folder's directory, such as one restored from a backup under
// another name. doveadm might pick the original instead, which would then look
// rolled back. A deleted folder that has been restored gets one too, because
// the passive server remembers the old GUID as deleted: a push would skip the
// folder, and a merge would delete it again. It also gets a new UIDVALIDITY,
// since the UIDs assigned after the backup will be used again.
//
// It returns f, reread if necessary. Call checkLinks first.
func (j *job) renewCopiedFolderIDs(ctx context.Context, f statusBySide) (statusBySide, error) {
	recorded, hasChanged := j.checkpoint.Folders[j.active].byGUID(), false
	onPassive := f[j.passive].byGUID()
	isRolledBack := f[j.active].isBehind(j.checkpoint.Folders[j.active]) // the sync rules handle a whole restored mailbox
	for name, one := range f[j.active] {
		original, isRecorded := recorded[one.GUID]
		isCopy := isRecorded && original.Name != name && f[j.active][original.Name].GUID == one.GUID
		wasDeleted := slices.ContainsFunc(j.checkpoint.FormerFolders, func(old folder) bool { return old.GUID == one.GUID })
		isRestored := wasDeleted && onPassive[one.GUID].GUID == "" && !isRolledBack
		if !isCopy && !isRestored {
			continue
		}

		if err := j.checkNoFolderKey(ctx, name); err != nil {
			return f, err
		}

		change := mailbox.Change{GUID: newGUID()}
		if isRestored {
			change.UIDValidity = one.nextUIDValidity()
		}
		// If the folder's key is only restored later, the admin will need the old GUID.
		j.Logger.Info("giving a copied or restored folder a new GUID", "mailbox", j.user, "folder", name, "old_guid", one.GUID)
		if err := j.clientOn(j.active).Update(ctx, name, change); err != nil {
			return f, err
		}
		hasChanged = true
	}

	if !hasChanged {
		return f, nil
	}
	return j.readFolders(ctx)
}

// checkNoFolderKey returns a badFileError if a copied or restored folder has a
// mail_crypt key, which Dovecot looks up by the folder's GUID. A new GUID would
// make its mail unreadable. Syncing isn't safe either, because doveadm would
// change a duplicate GUID itself, and a merge would delete a restored folder.
func (j *job) checkNoFolderKey(ctx context.Context, name string) error {
	hasKey, err := j.clientOn(j.active).HasFolderKey(ctx, name)
	if err != nil {
		return fmt.Errorf("cannot check folder %s for mail_crypt keys: %w", name, err)
	}
	if !hasKey {
		return nil
	}

	// Deleting a copy through Dovecot could delete the original's key.
	const advice = "on the active server, the copied or restored folder %q has a mail_crypt key; " +
		"copy its messages to a new folder, then move its directory out of the mailbox"
	return badFileError{advice: fmt.Sprintf(advice, name)}
}
