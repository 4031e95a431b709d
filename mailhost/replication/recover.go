package replication

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file implements recovery, which restores mail to the active server:
// either quarantined mail, or mail that exists only on the passive side of a
// suspended mailbox. That changes what the user sees, so it only happens at an
// admin's request.

// copyMissing copies mail that exists only on the passive server to the active
// one, and compares the servers again until none is left. Each message goes to
// its original folder, or to INBOX if that's unknown. It returns the number of
// messages copied and the resulting folder status of both servers.
func (j *job) copyMissing(ctx context.Context) (count int, folders statusBySide, err error) {
	for range syncAttempts {
		var missing copies
		if missing, folders, err = j.findMissing(ctx); err != nil || len(missing) == 0 {
			return count, folders, err
		}

		if err := j.restoreMail(ctx, missing, func(m message) string { return j.restoreTarget(m, folders) }); err != nil {
			return count, folders, err
		}
		count += len(missing)
	}
	return count, folders, errors.New("the active server is still missing mail")
}

// findMissing returns the mail that exists only on the passive server, along
// with the folder status read just before the comparison.
func (j *job) findMissing(ctx context.Context) (missing copies, folders statusBySide, err error) {
	var found findings
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if folders, err = j.readFolders(ctx); err == nil {
			found, err = j.examine(ctx, folders, openingFiles)
		}
		if err == nil {
			break
		}
	}

	// Include both new mail that only ever reached the passive server, and mail
	// that the active server has lost, for which found.lost[j.active] holds the
	// passive server's copies.
	return excludeStaged(append(found.passiveOnly, found.lost[j.active]...), j.Prefix+stagingPrefix), folders, err
}

// restoreMail copies messages into the active server's folders, as chosen by
// targetFolder. They can come from either server, because it also restores
// quarantined mail. The copies get new UIDs. Quotas are ignored, since the user
// had this mail before.
func (j *job) restoreMail(ctx context.Context, messages copies, targetFolder func(message) string) error {
	isOnActive := func(m message) bool { return m.side == j.active }

	// If the active server lost its mail but not its indexes, their leftover
	// entries would make each restored message appear twice. We can only drop
	// the entries of folders that Dovecot lists, so first create each target
	// folder again in case it's no longer listed (see revive.go).
	if err := j.recreateFolders(ctx, slices.Sorted(maps.Keys(maps.Collect(messages.groupBy(targetFolder))))); err != nil {
		return err
	}
	j.tryDropLostEntries(ctx) // carry on if this fails: duplicates are better than missing mail

	for target, group := range messages.groupBy(targetFolder) {
		if err := j.confirmRolesUnchanged(ctx); err != nil {
			return err
		}

		// The new UIDs must be higher than any that the other server has used.
		if err := j.clientOn(j.active).BumpUIDs(ctx); err != nil {
			return err
		}

		// transfer only copies within the server that a message is on. Use it
		// for messages that are already on the active one, for example because
		// they were quarantined before the servers swapped roles.
		if err := j.transfer(ctx, byCopyWithoutTombstones, target, buildQueries(group.filter(isOnActive))...); err != nil {
			return err
		}
		if onPassive := group.without(isOnActive); len(onPassive) > 0 {
			if err := j.copyToActive(ctx, onPassive, target); err != nil {
				return err
			}
		}
	}
	return nil
}

// stagingPrefix starts the name of each temporary folder that copyToActive creates.
const stagingPrefix = "Recovered-"

// excludeStaged filters out the copies that a failed recovery left in staging
// folders, whose names start with prefix, so that they aren't restored along
// with their originals. It keeps such a copy if missing has no other copy of
// that message.
func excludeStaged(missing copies, prefix string) copies {
	isStaged := func(m message) bool { return strings.HasPrefix(m.Folder, prefix) }
	hasOriginal := map[string]bool{} // by GUID
	for _, m := range missing.without(isStaged) {
		hasOriginal[m.GUID] = true
	}
	return missing.without(func(m message) bool { return isStaged(m) && hasOriginal[m.GUID] })
}

// copyToActive copies messages from the passive server to the target folder on
// the active one. doveadm can only sync whole folders, so we collect the
// messages in a staging folder and sync that from the passive server.
//
// We don't delete the passive server's staging folder. If the mailbox is
// suspended, it's archived with the rest of the passive mailbox when the
// suspension ends.
func (j *job) copyToActive(ctx context.Context, messages copies, target string) error {
	staging := j.Prefix + stagingPrefix + rand.Text()[:8]

	if err := j.transfer(ctx, byCopyWithoutTombstones, staging, buildQueries(messages)...); err != nil {
		return err
	}
	staged, err := j.clientOn(j.passive).Status(ctx, staging)
	if err != nil || len(staged) != 1 {
		return cmp.Or(err, fmt.Errorf("folder %s has disappeared from the passive server", staging))
	}
	if _, err := j.runSync(ctx, j.passive, mailbox.SyncOptions{IsOneWay: true, ComparesAll: true, OnlyFolder: staged[0]}); err != nil {
		return err
	}

	// On the active server, move the staged messages to the target. The user
	// didn't make this move, so it leaves no tombstones.
	if err := j.transfer(ctx, byMoveWithoutTombstones, target, query{Query: mailbox.InFolders(staging).All(), side: j.active}); err != nil {
		return err
	}
	return j.clientOn(j.active).DeleteIfEmpty(ctx, staging)
}
