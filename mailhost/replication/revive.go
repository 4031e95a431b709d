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
//     folder again "revives" it (reviveUnlistedFolders).
//   - Once such a folder is listed again, its index still has entries for the
//     lost mail, so we'd assume that the user has it. If we restored the mail
//     anyway, Dovecot would link those entries to the new copies and show every
//     message twice. tryDropLostEntries removes the entries.

// reviveUnlistedFolders revives the folders that the active server still stores
// mail in but no longer lists. It's called before an admin's request to recover
// a suspended mailbox's mail or accept its loss.
func (j *job) reviveUnlistedFolders(ctx context.Context) (err error) {
	var listed statusBySide
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if listed, err = j.readFolders(ctx); err == nil {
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
	maps.Copy(candidates, listed[j.passive])

	for _, name := range candidates.names() {
		if _, isListed := listed[j.active][name]; isListed {
			continue
		}

		// If we ask for it by name, an unlisted folder still has a status,
		// whereas one that the user deleted has none. If the query fails,
		// revive the folder anyway, since an extra empty folder is better than
		// hidden mail.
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
	_ = j.clientOn(j.active).Create(ctx, folder)
}

// tryDropLostEntries has the active server open every message, which removes
// the index entries for lost mail. It reports whether that succeeded, and thus
// whether the indexes can be trusted. A single unreadable file mustn't block a
// recovery, so callers carry on after a failure, at the risk of creating
// duplicates.
func (j *job) tryDropLostEntries(ctx context.Context) bool {
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if j.scanMailboxOn(ctx, j.active) == nil {
			return true
		}
	}
	return false
}
