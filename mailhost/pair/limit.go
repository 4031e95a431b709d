package pair

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"mailraft/mailhost/dovecot"
)

// Expunged and RemovedFolder do not count for the quota, because deleting mail must always work. Without a limit of their own,
// one user could fill the disks of both servers there. So each of them may hold as much as the user's quota, and the
// service deletes the oldest messages beyond that, before it copies anything.

// keepTime is how long RemovedFolder keeps a message, and how long a mailbox that was put aside stays.
const keepTime = 7 * 24 * time.Hour

// limitDeletedMail limits the active server's Expunged if it has grown, and returns the status of the folders afterwards.
func (a *account) limitDeletedMail(ctx context.Context, f folders) (folders, error) {
	now := f[a.active].findExpunged()
	if now.Messages == 0 || now.UIDNext == a.Folders[a.active].findExpunged().UIDNext {
		return f, nil
	}
	hasDeleted, err := a.trimFolder(ctx, a.active, now.Name)
	if err != nil || !hasDeleted {
		return f, err
	}
	return a.readFolders(ctx)
}

// limitRemovedMail limits RemovedFolder on both servers, and records its status.
func (a *account) limitRemovedMail(ctx context.Context) error {
	var both [2]folder // recorded together, because the active server's new copies explain those of the passive one
	for _, s := range bothSides {
		removed, err := a.readStatus(ctx, s, dovecot.RemovedPrefix+"*")
		now := removed[dovecot.RemovedFolder]
		if err == nil && now.UIDNext != a.Removed[s].UIDNext && now.Messages > 0 {
			_, err = a.trimFolder(ctx, s, dovecot.RemovedFolder)
		}
		if err != nil {
			return err
		}
		both[s] = now
	}
	a.Removed = both
	return nil
}

// deleteExpired deletes, once a day, what synchronizations have kept for longer than keepTime, unless the mailbox waits for a recovery.
func (a *account) deleteExpired(ctx context.Context) error {
	if a.IsStopped || time.Since(a.ExpiredAt) < 24*time.Hour {
		return nil
	}
	isAsideExpired := a.Refills > 0 && time.Since(a.RefilledAt) > keepTime
	for _, s := range bothSides {
		var err error
		if a.Removed[s].Messages > 0 {
			err = a.run(ctx, s, "expunge", "mailbox", dovecot.RemovedPrefix+"*", "savedbefore", fmt.Sprintf("%.0fh", keepTime.Hours()))
		}
		if err == nil && isAsideExpired {
			_, err = a.runScript(ctx, s, "prune")
		}
		if err != nil {
			return err
		}
	}
	if isAsideExpired {
		a.Refills, a.Mismatches = 0, 0
	}
	a.ExpiredAt = time.Now()
	return nil
}

// trimFolder deletes the oldest messages of a folder until the rest fits into the user's quota.
func (a *account) trimFolder(ctx context.Context, s side, name string) (hasDeleted bool, err error) {
	room, err := a.readQuota(ctx, s)
	if err != nil || room == unlimited {
		return false, err
	}
	type row struct {
		UID  number
		Size number `json:"size.virtual"`
	}
	rows, err := readRows[row](ctx, a, s, "fetch", "uid size.virtual", "mailbox", name)
	for _, r := range slices.Backward(rows) {
		if room -= r.Size; room < 0 {
			return true, a.run(ctx, s, keepNothing[a.pair.Version]+"expunge", "mailbox", name, "uid", fmt.Sprintf("1:%d", r.UID))
		}
	}
	return false, err
}

// Options of doveadm, by the version of Dovecot.
var (
	keepNothing = map[string]string{"2.3": "-o plugin/lazy_expunge= ", "2.4": "-o lazy_expunge_mailbox= "} // no copy in RemovedFolder
	ignoreQuota = map[string]string{"2.3": "-o plugin/quota= ", "2.4": "-o quota_ignore=yes "}
)

// unlimited is the quota of a user without a limit.
const unlimited = math.MaxInt64

// readQuota returns the user's lowest limit for storage, in bytes.
func (a *account) readQuota(ctx context.Context, s side) (limit number, err error) {
	limit = unlimited
	if !a.pair.HasQuota {
		return limit, nil
	}
	type row struct{ Type, Limit string }
	rows, err := readRows[row](ctx, a, s, "quota get")
	for _, r := range rows {
		kib, _ := strconv.Atoi(r.Limit) // "-" means no limit
		if bytes := number(kib) << 10; r.Type == "STORAGE" && bytes > 0 {
			limit = min(limit, bytes)
		}
	}
	return limit, err
}
