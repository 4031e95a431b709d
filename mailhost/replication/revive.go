package replication

import (
	"context"
	"maps"
)

// The indexes of an mdbox can be on another disk than its mail, and outlive it. That leaves two traps for a recovery:
//
//   - Dovecot no longer lists the former folders, but 2.4 still stores new mail in them. Neither the user nor we would see that mail.
//   - Once such a folder is listed again, its index still has entries for the lost mail. We would believe that the user has this
//     mail. And if we copied it, Dovecot would join the entries to the copies, so that the user had each message twice.

// reviveUnlistedFolders makes the active server list each former folder in which it still stores mail. It creates no folder that the
// user has deleted, because Dovecot does not know the name of such a folder.
func (j *job) reviveUnlistedFolders(ctx context.Context) (err error) {
	var now folders
	for range syncAttempts { // Dovecot fails once if it must repair an index
		if now, err = j.readFolders(ctx); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}

	former := status{}
	maps.Copy(former, j.last.Folders[j.active])
	maps.Copy(former, now[j.passive])

	for _, name := range former.listNames() {
		if _, isListed := now[j.active][name]; isListed {
			continue
		}

		// If the answer is an error, an empty folder too many does less harm than hidden mail.
		byName, err := j.readStatus(ctx, j.active, name)
		if _, isKnown := byName[name]; isKnown || err != nil {
			j.reviveFolder(ctx, name)
		}
	}
	return nil
}

// reviveFolder creates a folder on the active server, or restores the directory of an unlisted one. It ignores the result, because
// Dovecot answers "already exists" even if it has restored the directory.
func (j *job) reviveFolder(ctx context.Context, folder string) {
	_ = j.on(j.active).Create(ctx, folder)
}

// dropLostEntries makes the active server remove the entries from its indexes whose mail is lost, and reports whether that has
// succeeded. It does not if a file is unreadable. That is no error, because one such file must not prevent a recovery.
func (j *job) dropLostEntries(ctx context.Context) bool {
	for range syncAttempts { // Dovecot fails once if it must repair an index
		if j.openMessages(ctx, j.active) == nil {
			return true
		}
	}
	return false
}
