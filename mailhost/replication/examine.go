package replication

import (
	"context"
	"errors"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file lists every message on both servers and checks for lost mail (see
// checkpoint.evaluate). It's the slow path, for when the folder counters aren't
// conclusive.

// Values for examine's opensAll parameter.
const openingFiles, trustingIndex = true, false

// examine lists all messages on both servers and compares them with the
// checkpoint. f is the current folder status. If opensAll is set, it first
// makes Dovecot check every message file instead of trusting its indexes, which
// counts as the mailbox's daily scan.
func (j *job) examine(ctx context.Context, f folders, opensAll bool) (found findings, err error) {
	// An initial sync to an empty mailbox can't destroy anything.
	if f[j.passive].countMessages() == 0 && j.checkpoint.Folders[j.passive] == nil {
		j.checkpoint.recordScan(j.Began)
		return found, nil
	}
	if opensAll {
		if err := j.openAllMessages(ctx); err != nil {
			return found, err
		}
	}

	// messageFields includes dates and stamps, which Dovecot has to read from
	// every file. We need them only if mail is missing, so for a large mailbox,
	// first try with just the fields in the index.
	listings := []string{messageFields}
	if j.isLarge {
		listings = []string{indexedFields, messageFields}
	}

	var all copies
	var now folders
	for _, fields := range listings {
		if all, err = j.fetchEverything(ctx, BothSides, fields); err != nil {
			return found, err
		}
		if now, err = j.readFolders(ctx); err != nil {
			return found, err
		}
		if found = j.checkpoint.evaluate(now, all, j.active); !found.hasMissingMail() {
			return found, nil
		}
	}

	// A listing misses a message if the user moves it to a folder that has
	// already been listed. List the active server again to find the new copy.
	if len(found.lost[j.active])+len(found.passiveOnly) > 0 {
		if all, now, err = j.listActiveAgain(ctx, all, now); err != nil {
			return found, err
		}
		found = j.checkpoint.evaluate(now, all, j.active)
	}

	// Mail can legitimately vanish without a tombstone from some folders, such
	// as shared ones. After a rollback, though, assume that it was really lost.
	if !found.isRolledBack[j.active] {
		found.lost[j.active] = j.excludeExpectedLosses(ctx, now, found.lost[j.active])
	}
	return found, nil
}

// listActiveAgain lists the active server a second time, and returns the union
// of that listing and all, along with the updated folder status. before is the
// status read between the two listings.
func (j *job) listActiveAgain(ctx context.Context, all copies, before folders) (copies, folders, error) {
	again, err := j.fetchEverything(ctx, []Side{j.active}, messageFields)
	if err != nil {
		return nil, before, err
	}
	after, err := j.readFolders(ctx)
	if err != nil {
		return nil, after, err
	}

	// A folder that's being renamed can escape both listings, and a rename
	// leaves no tombstones.
	isSame := func(one, other folder) bool { return one.GUID == other.GUID }
	if !maps.EqualFunc(before[j.active], after[j.active], isSame) {
		return nil, after, errors.New("folders changed while their messages were being listed")
	}

	isListed := map[copyKey]bool{}
	for _, m := range again {
		isListed[m.key()] = true
	}
	isListedAgain := func(m message) bool { return m.side == j.active && isListed[m.key()] }
	return append(all.without(isListedAgain), again...), after, nil
}

// openAllMessages makes both servers check for missing message files. Dovecot
// then repairs its indexes, so any loss shows up in the counters.
func (j *job) openAllMessages(ctx context.Context) (err error) {
	for _, s := range BothSides {
		err = errors.Join(err, j.openMessages(ctx, s))
	}

	if err == nil {
		j.checkpoint.recordScan(j.Began)
	}
	return err
}

// openMessages makes side s check that each message's file exists.
func (a *account) openMessages(ctx context.Context, s Side) (err error) {
	if a.Format == "maildir" { // for Maildir, rereading the directories is enough
		return a.on(s).Rescan(ctx)
	}

	for _, pattern := range a.Patterns {
		err = errors.Join(err, a.on(s).OpenMessages(ctx, mailbox.InFolders(pattern)))
	}
	return err
}
