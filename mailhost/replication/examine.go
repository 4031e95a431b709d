package replication

import (
	"context"
	"errors"
	"maps"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file lists all messages of both servers, so that the rules of damage.go can judge them.

// These are the values for opensAll of examine.
const openingFiles, trustingIndex = true, false

// examine lists all messages of both servers, and judges them. With opensAll, it first opens each message.
func (j *job) examine(ctx context.Context, f folders, opensAll bool) (found findings, err error) {
	if f[j.passive].countMessages() == 0 && j.last.Folders[j.passive] == nil { // the first copy can destroy nothing
		j.last.noteReading(j.Began)
		return found, nil
	}
	if opensAll {
		if err := j.openAllMessages(ctx); err != nil {
			return found, err
		}
	}

	// Dates and stamps cost a look at each file, and matter only if a server lacks mail. So a large mailbox is first judged without them.
	listings := []string{messageFields}
	if j.isLarge {
		listings = []string{placeFields, messageFields}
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
		if found = j.last.judge(now, all, j.active); !found.lacksMail() {
			return found, nil
		}
	}

	// A listing misses a message that the user moves meanwhile to a folder that it has passed. A second one finds its new copy.
	if len(found.lost[j.active])+len(found.own) > 0 {
		if all, now, err = j.listActiveAgain(ctx, all, now); err != nil {
			return found, err
		}
		found = j.last.judge(now, all, j.active)
	}

	if !found.isRolledBack[j.active] {
		found.lost[j.active] = j.leaveOutExpected(ctx, now, found.lost[j.active])
	}
	return found, nil
}

// listActiveAgain adds a second listing of the active server to all, and returns the status afterwards. before is the status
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

	// A folder that is renamed can escape both listings, and leaves no copies.
	isSame := func(one, other folder) bool { return one.GUID == other.GUID }
	if !maps.EqualFunc(before[j.active], after[j.active], isSame) {
		return nil, after, errors.New("folders changed while their messages were being listed")
	}

	isListed := map[place]bool{}
	for _, m := range again {
		isListed[m.place()] = true
	}
	isListedAgain := func(m message) bool { return m.side == j.active && isListed[m.place()] }
	return append(all.without(isListedAgain), again...), after, nil
}

// openAllMessages makes both servers notice lost files. They then repair their indexes, so that the counters show the loss.
func (j *job) openAllMessages(ctx context.Context) (err error) {
	for _, s := range BothSides {
		err = errors.Join(err, j.openMessages(ctx, s))
	}

	if err == nil {
		j.last.noteReading(j.Began)
	}
	return err
}

// openMessages makes one server look for the file of each message.
func (a *account) openMessages(ctx context.Context, s Side) (err error) {
	if a.Format == "maildir" { // it is enough that Dovecot reads the directories
		return a.on(s).Rescan(ctx)
	}

	for _, pattern := range a.Patterns {
		err = errors.Join(err, a.on(s).OpenMessages(ctx, mailbox.InFolders(pattern)))
	}
	return err
}
