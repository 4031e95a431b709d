package replication

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// A recovery copies the mail that only the passive side of a suspended mailbox has to the active server. It changes the mailbox that
// the user sees, so only an administrator can order it (order.go).

// copyMissing copies the mail that only the passive server has to the active one. It returns the number of messages, and
// the status of the folders afterwards.
func (j *job) copyMissing(ctx context.Context) (count int, f folders, err error) {
	for range syncAttempts {
		var missing copies
		if missing, f, err = j.findMissing(ctx); err != nil || len(missing) == 0 {
			return count, f, err
		}

		if err := j.returnMail(ctx, missing, func(m message) string { return j.restoreTarget(m, f) }); err != nil {
			return count, f, err
		}
		count += len(missing)
	}
	return count, f, errors.New("the active server is still missing mail")
}

// findMissing returns the mail that only the passive server has, and the status of the folders before the comparison.
func (j *job) findMissing(ctx context.Context) (missing copies, f folders, err error) {
	var found findings
	for range syncAttempts { // Dovecot fails once if it must repair an index
		if f, err = j.readFolders(ctx); err == nil {
			found, err = j.examine(ctx, f, openingFiles)
		}
		if err == nil {
			break
		}
	}

	// The active server lacks two kinds of mail: new mail that only the passive one has got (own), and mail that it has lost.
	return leaveOutCarried(append(found.own, found.lost[j.active]...), j.Prefix+carrierName), f, err
}

// returnMail copies messages of either server into the folders of the active one that nameTarget returns. They get new UIDs.
// The user had this mail, so no quota may refuse it.
func (j *job) returnMail(ctx context.Context, messages copies, nameTarget func(message) string) error {
	isOnActive := func(m message) bool { return m.side == j.active }

	// A target can have an old index, whose entries would double our copies (revive.go).
	for target := range messages.sortInto(nameTarget) {
		j.reviveFolder(ctx, target)
	}
	j.dropLostEntries(ctx) // if it fails, a second copy does less harm than none

	for target, some := range messages.sortInto(nameTarget) {
		if err := j.confirmRoles(ctx); err != nil {
			return err
		}

		// The copies get new UIDs, which must be above all that the other server has used.
		if err := j.on(j.active).Claim(ctx); err != nil {
			return err
		}

		if err := j.transfer(ctx, bySilentCopy, target, buildQueries(some.with(isOnActive))...); err != nil {
			return err
		}
		if onPassive := some.without(isOnActive); len(onPassive) > 0 {
			if err := j.carryOver(ctx, onPassive, target); err != nil {
				return err
			}
		}
	}
	return nil
}

// carrierName begins the name of each temporary folder of carryOver.
const carrierName = "Recovered-"

// leaveOutCarried leaves out the second copies that a failed recovery has left in its temporary folders.
func leaveOutCarried(missing copies, carrierPrefix string) copies {
	isCarried := func(m message) bool { return strings.HasPrefix(m.Folder, carrierPrefix) }
	hasOriginal := map[string]bool{} // by GUID
	for _, m := range missing.without(isCarried) {
		hasOriginal[m.GUID] = true
	}
	return missing.without(func(m message) bool { return isCarried(m) && hasOriginal[m.GUID] })
}

// carryOver copies messages of the passive server to a folder of the active one. doveadm can only synchronize whole folders,
// so they travel in a temporary one.
func (j *job) carryOver(ctx context.Context, messages copies, target string) error {
	carrier := j.Prefix + carrierName + rand.Text()[:8]

	// Fill the temporary folder, and synchronize only that one to the active server.
	if err := j.transfer(ctx, bySilentCopy, carrier, buildQueries(messages)...); err != nil {
		return err
	}
	if _, err := j.runSync(ctx, j.passive, mailbox.Run{IsOneWay: true, ComparesAll: true, OnlyFolder: carrier}); err != nil {
		return err
	}

	// Empty it there into the target, and delete it.
	if err := j.transfer(ctx, bySilentMove, target, query{Query: mailbox.InFolders(carrier).All(), side: j.active}); err != nil {
		return err
	}
	return j.on(j.active).DeleteIfEmpty(ctx, carrier)
}
