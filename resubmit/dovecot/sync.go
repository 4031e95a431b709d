package dovecot

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"
)

// This file synchronizes one mailbox between two Dovecot servers. "doveadm sync" does the copying, but
// it can report success without having copied everything. So the mailboxes are compared afterwards.
//
// After a failover, each server may have its own delivery of the same message. These twins would
// become duplicates, so one of them is first moved to the folder for deleted mail (twins.go).

const (
	// lookBack is how much older than the last synchronization a twin can be. firstLookBack applies
	// if that time is unknown, and limits how long a server can have been away.
	lookBack      = 7 * 24 * time.Hour
	firstLookBack = 60 * 24 * time.Hour

	// maxIdle limits how long an unchanged mailbox is skipped. Subscriptions and Sieve scripts
	// can change without a trace in the status of the folders.
	maxIdle = time.Hour

	// syncAttempts allows for a merge of folders, and for users who change their mail meanwhile.
	syncAttempts = 4
)

// synchronize returns nil if each server has all mail that the other one had before the call.
func (a *account) synchronize(ctx context.Context) error {
	began := time.Now()
	f, err := a.readFolders(ctx)
	if err != nil {
		return err
	}
	if f.equal(a.synced) && began.Sub(a.syncedAt) < maxIdle {
		return nil
	}
	since := a.syncedAt.Add(-lookBack)
	if a.syncedAt.IsZero() {
		since = began.Add(-firstLookBack)
	}
	a.synced = folders{} // the mailbox is not skipped again until verify sets this
	for attempt := 1; ; attempt++ {
		before, twinErr := a.putTwinsAway(ctx, f, since)
		// A synchronization hides which server had which twin, so it waits until the twins are handled. The last
		// attempt runs it anyway, because having the mail on both servers matters more than a duplicate.
		err = twinErr
		if err == nil || attempt == syncAttempts {
			err = errors.Join(twinErr, a.runSync(ctx, f, before))
		}
		if err == nil {
			err = a.verify(ctx, f, before, since)
		}
		if err == nil {
			a.syncedAt = began
			return nil
		}
		a.state = "" // the next attempt compares everything, instead of only the changes
		if attempt == syncAttempts {
			return err
		}
		var readErr error
		if f, readErr = a.readFolders(ctx); readErr != nil {
			return err
		}
	}
}

// runSync runs "doveadm sync". If that fails, it merges the folders that may be the reason.
func (a *account) runSync(ctx context.Context, f folders, recent []message) error {
	if err := a.prepareSync(ctx, f, recent); err != nil {
		return err
	}
	const lockSeconds = "30" // how long doveadm waits for another synchronization of this user
	args := []string{"-l", lockSeconds, "-s", a.state, "tcp:" + a.pair.Peer}
	if a.state == "" {
		// Without -f or a state, doveadm compares only the counters of a folder. They are equal if
		// each server has got one message, and doveadm then reports success without copying it.
		args = append([]string{"-f"}, args...)
	}
	state, err := a.run(ctx, local, "sync", args...)
	if err != nil {
		_ = a.mergeFolders(ctx) // the next attempt shows whether it has helped
		return err
	}
	a.state = strings.TrimSpace(string(state))
	return nil
}

// verify looks into both mailboxes after a synchronization, because the exit code of doveadm is no proof.
// It also puts away the twins that the synchronization has brought together.
func (a *account) verify(ctx context.Context, foldersBefore folders, before []message, since time.Time) error {
	f, err := a.readFolders(ctx)
	if err != nil {
		return err
	}
	after, err := a.putTwinsAway(ctx, f, since)
	if err != nil {
		return err
	}
	if m, isMissing := findOneSided(before, after); isMissing {
		return fmt.Errorf("doveadm sync has not copied UID %s of the folder %s", m.UID, m.Folder)
	}
	a.settled = f // prepareSync compares with it to notice folders that have lost messages
	// Later rounds can skip these folders, unless they have a change that came too late for this synchronization.
	_, hasNewMail := findOneSided(after, after) // mail that arrived meanwhile is on one server only
	if f.equal(foldersBefore) || !hasNewMail && maps.Equal(f[local], f[peer]) {
		a.synced = f
	}
	return nil
}

// findOneSided returns one of the wanted messages that only one server has among the stored ones, or that one server
// has more often in its folder. The folder matters, because a move leaves a copy in the folder for deleted mail.
func findOneSided(wanted, stored []message) (message, bool) {
	type place struct{ guid, folder string }
	const anyFolder = ""
	count := [2]map[place]int{{}, {}}
	for _, m := range stored {
		p := place{guid: m.GUID, folder: m.Folder}
		if m.isExpunged {
			count[m.side][p] = 1 // further copies there do not matter
		} else {
			count[m.side][p]++
		}
		count[m.side][place{guid: m.GUID, folder: anyFolder}] = 1
	}
	for _, m := range wanted {
		for _, folder := range []string{m.Folder, anyFolder} {
			p := place{guid: m.GUID, folder: folder}
			if count[local][p] != count[peer][p] {
				return m, true
			}
		}
	}
	return message{}, false
}

func (f folders) equal(o folders) bool {
	return maps.Equal(f[local], o[local]) && maps.Equal(f[peer], o[peer])
}
