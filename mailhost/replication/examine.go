package replication

import (
	"context"
	"errors"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file lists every message on both servers and checks for lost mail using
// the rules in damage.go. It's the slow path, for when the folder counters
// aren't conclusive.

// Values for examine's opensAll parameter.
const openingFiles, trustingIndex = true, false

// examine lists all messages on both servers and compares them with the
// checkpoint. If opensAll is set, it first makes Dovecot check every message
// file instead of trusting its indexes.
func (j *job) examine(ctx context.Context, f folders, opensAll bool) (found findings, err error) {
	if f[j.passive].countMessages() == 0 && j.last.Folders[j.passive] == nil { // an initial sync to an empty mailbox can't destroy anything
		j.last.recordScan(j.Began)
		return found, nil
	}
	if opensAll {
		if err := j.openAllMessages(ctx); err != nil {
			return found, err
		}
	}

	// Fetching dates and stamps touches every file, and we need them only if
	// mail is missing. For a large mailbox, try without them first.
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
		if found = j.last.evaluate(now, all, j.active); !found.hasMissingMail() {
			return found, nil
		}
	}

	// A listing misses a message if the user moves it to a folder that has
	// already been listed. List the active server again to find the new copy.
	if len(found.lost[j.active])+len(found.passiveOnly) > 0 {
		if all, now, err = j.listActiveAgain(ctx, all, now); err != nil {
			return found, err
		}
		found = j.last.evaluate(now, all, j.active)
	}

	if !found.isRolledBack[j.active] {
		found.lost[j.active] = j.excludeExpectedLosses(ctx, now, found.lost[j.active])
	}
	return found, nil
}

// listActiveAgain adds a second listing of the active server to all, and
// returns the result with the updated folder status. before is the status read
// between the two listings.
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
		j.last.recordScan(j.Began)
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
