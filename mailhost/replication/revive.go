package replication

import (
	"context"
	"maps"
)

// This file prepares the active server for a recovery, in which an admin has us
// restore lost mail. With Dovecot's mdbox format, the indexes can be on a
// separate disk and survive the loss of the mail. The leftover indexes cause
// two problems:
//
//   - Dovecot no longer lists the old folders, but version 2.4 still stores new
//     mail in them, where neither we nor the user can see it. Creating such a
//     folder again "revives" it.
//   - Once such a folder is listed again, its index still has entries for the
//     lost mail, so we'd assume that the user has it. If we restored the mail
//     anyway, Dovecot would link those entries to the new copies and show every
//     message twice.

// reviveUnlistedFolders restores the folders that the active server still
// stores mail in but no longer lists. It doesn't recreate folders that the user
// has deleted, because Dovecot no longer recognizes their names.
func (j *job) reviveUnlistedFolders(ctx context.Context) (err error) {
	var now folders
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if now, err = j.readFolders(ctx); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}

	// The candidates are the folders that the active server had at the last
	// push, and those that the passive server has now.
	candidates := status{}
	maps.Copy(candidates, j.checkpoint.Folders[j.active])
	maps.Copy(candidates, now[j.passive])

	for _, name := range candidates.names() {
		if _, isListed := now[j.active][name]; isListed {
			continue
		}

		// An unlisted folder still has a status if we ask for it by name.
		// Revive the folder on error too, since an extra empty folder is better
		// than hidden mail.
		byName, err := j.readStatus(ctx, j.active, name)
		if _, isKnown := byName[name]; isKnown || err != nil {
			j.reviveFolder(ctx, name)
		}
	}
	return nil
}

// reviveFolder creates a folder on the active server, or restores the directory
// of an unlisted one. It ignores errors, because Dovecot reports "already
// exists" even when it has restored the directory.
func (j *job) reviveFolder(ctx context.Context, folder string) {
	_ = j.on(j.active).Create(ctx, folder)
}

// dropLostEntries has the active server open every message, which removes the
// index entries for lost mail. It reports whether that succeeded. It doesn't
// return an error, because a single unreadable file mustn't block a recovery.
func (j *job) dropLostEntries(ctx context.Context) bool {
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if j.openMessages(ctx, j.active) == nil {
			return true
		}
	}
	return false
}
