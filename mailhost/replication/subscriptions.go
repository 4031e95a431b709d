package replication

import (
	"context"
	"errors"
	"slices"
	"strings"
)

// When "doveadm sync" renames a folder, it leaves the subscription under the old
// name. Clients that only show subscribed folders would lose the folder after a
// switchover, so we compare subscriptions ourselves.

// repairSubscriptions makes one attempt to copy the active server's
// subscriptions to the passive server. existing is the active server's folder
// status. If any of those folders is still missing its subscription afterwards,
// that's logged and recorded in the checkpoint, so that the next push tries
// again. No mail is at risk, so it only returns an error if it's interrupted.
func (j *job) repairSubscriptions(ctx context.Context, existing status) error {
	exists := func(name string) bool { return existing[name].GUID != "" }

	// Add the subscriptions that only the active server has. Of those that only
	// the passive server has, remove just the ones whose folder is gone. An
	// extra subscription to an existing folder is harmless, and may be the only
	// record left if the active server has lost its subscriptions file.
	onlyOn, err := j.diffSubscriptions(ctx)
	missing, obsolete := onlyOn[j.active], slices.DeleteFunc(onlyOn[j.passive], exists)

	var repairErr error
	if len(missing)+len(obsolete) > 0 {
		passive := j.clientOn(j.passive)
		repairErr = errors.Join(passive.Subscribe(ctx, missing), passive.Unsubscribe(ctx, obsolete))
		onlyOn, err = j.diffSubscriptions(ctx)
	}
	if err != nil && !isCommandFailure(ctx, err) {
		return err
	}

	// Don't warn about deleted, shared or public folders, which one server may
	// be unable to list.
	differing := slices.DeleteFunc(onlyOn[j.active], func(name string) bool { return !exists(name) })
	j.checkpoint.setStaleSubscriptions(err != nil || len(differing) > 0)
	if j.checkpoint.HasStaleSubscriptions {
		j.Logger.Warn("cannot replicate folder subscriptions", "mailbox", j.user, "folders", differing,
			"error", errors.Join(err, repairErr))
	}
	return nil
}

// diffSubscriptions returns, for each server, the folders that are only
// subscribed there. Both lists are empty after an error.
func (a *mailAccess) diffSubscriptions(ctx context.Context) (onlyOn [2][]string, err error) {
	var names [2][]string
	for _, s := range BothSides {
		list, err := a.clientOn(s).ListSubscriptions(ctx)
		if err != nil {
			return onlyOn, err
		}
		names[s] = slices.Sorted(strings.FieldsFuncSeq(list, func(r rune) bool { return r == '\n' }))
	}

	for _, s := range BothSides {
		for _, name := range names[s] {
			if _, isOnBoth := slices.BinarySearch(names[s.Other()], name); !isOnBoth {
				onlyOn[s] = append(onlyOn[s], name)
			}
		}
	}
	return onlyOn, nil
}
