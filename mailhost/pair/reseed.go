package pair

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/mailbox"
)

// This file repairs a passive mailbox that has lost mail, for example by a restored backup. "doveadm sync" cannot fill the holes,
// because a folder never gives out a UID below its UIDNext. So the mailbox gets a reseed:
//
//  1. A job finds the damage, and notes it in the checkpoint (scheduleReseed).
//  2. The round, which is one pass over all mailboxes, reports the damage. The boundary then no longer relies on this mailbox.
//  3. A later job moves the whole passive mailbox to another directory, where it stays for keepTime (archivePassive).
//  4. The next push, which is "doveadm sync" from the active server to the passive one, copies everything.
//
// Step 3 would discard mail that only the passive mailbox has. So if there is such mail, the mailbox is suspended instead, until an
// administrator decides (request.go). A recovery then copies that mail to the active server before step 3 (copyMissing). It changes
// the mailbox that the user sees, and only a person can know that this is right.

// errReseedPending means that a damaged mailbox waits until the boundary has got a report about the damage.
var errReseedPending = errors.New("the passive mailbox is damaged, and will be reseeded")

// markDamage records that the passive server lacks old mail, and so is complete up to no known time.
func (a *account) markDamage(d Damage) {
	a.noteDamage(a.passive, d)
	a.Through = time.Time{}
}

// logPassiveDamage logs the damage of the passive mailbox, because its reseed hides the damage.
func (a *account) logPassiveDamage(found findings) {
	lost := found.lost[a.passive]
	fields := []any{"mailbox", a.user, "rolled_back", found.isRolledBack[a.passive], "missing", len(lost)}
	if len(lost) > 0 {
		fields = append(fields, "first_folder", lost[0].Folder, "first_uid", lost[0].UID)
	}
	a.pair.Logger.Info("found damage on the passive server", fields...)
}

// reseedsMax limits the reseeds of a mailbox, whatever their cause, because each keeps the whole mailbox for a week.
const reseedsMax = 3

const overLimit = "the passive mailbox was reseeded too often, which would fill its disk"

// reseedWithinLimit schedules a reseed, or suspends the mailbox after reseedsMax of them. Its error ends the job.
func (a *account) reseedWithinLimit(d Damage) error {
	if a.Reseeds < reseedsMax {
		return a.scheduleReseed(d)
	}

	a.markDamage(d)
	a.noteOverLimit()
	return a.suspend(overLimit)
}

// scheduleReseed records that the mailbox needs a reseed. It returns errReseedPending, which ends the job.
func (a *account) scheduleReseed(d Damage) error {
	a.markDamage(d)
	a.advance(reseedScheduled)
	if err := a.save(); err != nil {
		return err
	}
	return errReseedPending
}

// archivePassive ends the sessions in the passive mailbox, and moves it away. remaining is the status of the active one.
func (a *account) archivePassive(ctx context.Context, remaining status) error {
	if err := a.releasePassive(ctx); err != nil {
		return err
	}
	if err := a.undoUnfinishedPush(ctx); err != nil {
		return err
	}

	a.pair.Logger.Warn("archiving a damaged mailbox of the passive server, will reseed it", "mailbox", a.user)
	if err := a.on(a.passive).Archive(ctx); err != nil {
		return err
	}

	// Forget the state of the last push, so that the next one is a first copy.
	a.rememberFormer(folders{remaining})
	a.Folders, a.Deleted, a.SyncState = folders{}, [2]folder{}, ""
	a.advance(passiveReplaced)
	a.ReseededAt = time.Now()
	a.Reseeds++
	return a.save()
}

// removingLease is how long after RemovingAt a push may still have removed mail.
const removingLease = 15 * time.Minute

// renewRemoving keeps RemovingAt up to date during a long push. The caller must not change the checkpoint until it has called stop.
func (a *account) renewRemoving(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	isRemoving := !a.RemovingAt.IsZero() && a.RemovingOn == a.passive

	var renewing sync.WaitGroup
	renewing.Go(func() {
		for isRemoving && await.Sleep(ctx, time.Minute) {
			a.RemovingAt = time.Now()
			_ = a.save() // the lease outlasts many failures
		}
	})
	return func() { cancel(); renewing.Wait() }
}

// undoUnfinishedPush returns mail to INBOX that an interrupted push has removed from the server that is now active.
//
// Suppose that the user has moved a message on server A. The push to B removes it from the old folder, and A dies before the push
// has stored it in the new one. B becomes active, and has the message only in RemovedFolder. A merge would repair that when A
// returns. But if A returns damaged, its mailbox is archived, and the user would never see the message again.
func (a *account) undoUnfinishedPush(ctx context.Context) error {
	active := a.active

	// A push sets RemovingAt and RemovingOn before it removes mail from a server, and clears RemovingAt when it has succeeded.
	if a.RemovingAt.IsZero() || a.RemovingOn != active {
		return nil
	}

	all, err := a.fetchEverything(ctx, []side{active}, messageFields)
	if err != nil {
		return err
	}

	// A message must not return if the user sees it, or has deleted it after the failover. That failover has raised the UIDs, so
	// such a deletion has a UID of the present activation.
	firstNewUID := firstBlock(a.round.activation, active) * uidBlock
	isSettled := map[string]bool{} // by GUID
	for _, m := range all {
		isDeletedSince := m.isExpunged && uint64(m.UID) >= firstNewUID
		if m.isInFolder() || isDeletedSince {
			isSettled[m.GUID] = true
		}
	}

	// The push has made the tombstones that came into RemovedFolder after the last checkpoint, and before its lease has ended. Later
	// ones are from a "doveadm expunge" of the site.
	pushEnd := a.RemovingAt.Add(removingLease).Unix()
	var missing copies
	for _, m := range all {
		isRemovedSince := m.isRemoved && !m.isBefore(a.Removed[active])
		isOfPush := isRemovedSince && int64(m.Saved) <= pushEnd
		if isOfPush && !isSettled[m.GUID] {
			missing = append(missing, m)
			isSettled[m.GUID] = true // one copy is enough
		}
	}

	// The copies get new UIDs. So the server must first claim the mailbox, which raises its UIDs above those of the other server.
	for _, q := range buildQueries(missing) {
		if err := a.on(active).Claim(ctx); err != nil {
			return err
		}
		if err := a.transfer(ctx, mailbox.Transfer{}, "INBOX", q); err != nil {
			return err
		}
	}
	return nil
}

// copyMissing copies the mail that only the passive server has to the active one. It returns the number of messages, and
// the status of the folders afterwards.
func (a *account) copyMissing(ctx context.Context) (count int, f folders, err error) {
	for range syncAttempts {
		var missing copies
		if missing, f, err = a.findMissing(ctx); err != nil || len(missing) == 0 {
			return count, f, err
		}

		if err := a.returnMail(ctx, missing, func(m message) string { return a.nameOrigin(m, f) }); err != nil {
			return count, f, err
		}
		count += len(missing)
	}
	return count, f, errors.New("the active server still lacks mail")
}

// findMissing returns the mail that only the passive server has, and the status of the folders before the comparison.
func (a *account) findMissing(ctx context.Context) (missing copies, f folders, err error) {
	var found findings
	for range syncAttempts { // Dovecot fails once if it must repair an index
		if f, err = a.readFolders(ctx); err == nil {
			found, err = a.examine(ctx, f, openingFiles)
		}
		if err == nil {
			break
		}
	}

	// The active server lacks two kinds of mail: new mail that only the passive one has got (own), and mail that it has lost.
	return leaveOutCarried(append(found.own, found.lost[a.active]...), a.pair.Prefix+carrierName), f, err
}

// returnMail copies messages of either server into the folders of the active one that nameTarget returns. They get new UIDs.
// The user had this mail, so no quota may refuse it.
func (a *account) returnMail(ctx context.Context, messages copies, nameTarget func(message) string) error {
	isOnActive := func(m message) bool { return m.side == a.active }

	// A target can have an old index, whose entries would double our copies (revive.go).
	for target := range messages.sortInto(nameTarget) {
		a.reviveFolder(ctx, target)
	}
	a.dropLostEntries(ctx) // if it fails, a second copy does less harm than none

	for target, some := range messages.sortInto(nameTarget) {
		if err := a.confirmRoles(ctx); err != nil {
			return err
		}

		// The copies get new UIDs, which must be above all that the other server has used.
		if err := a.on(a.active).Claim(ctx); err != nil {
			return err
		}

		if err := a.transfer(ctx, bySilentCopy, target, buildQueries(some.with(isOnActive))...); err != nil {
			return err
		}
		if onPassive := some.without(isOnActive); len(onPassive) > 0 {
			if err := a.carryOver(ctx, onPassive, target); err != nil {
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
func (a *account) carryOver(ctx context.Context, messages copies, target string) error {
	carrier := a.pair.Prefix + carrierName + rand.Text()[:8]

	// Fill the temporary folder, and synchronize only that one to the active server.
	if err := a.transfer(ctx, bySilentCopy, carrier, buildQueries(messages)...); err != nil {
		return err
	}
	if _, err := a.runSync(ctx, a.passive, mailbox.Run{IsOneWay: true, ComparesAll: true, OnlyFolder: carrier}); err != nil {
		return err
	}

	// Empty it there into the target, and delete it.
	if err := a.transfer(ctx, bySilentMove, target, query{Query: mailbox.InFolders(carrier).All(), side: a.active}); err != nil {
		return err
	}
	return a.on(a.active).DeleteIfEmpty(ctx, carrier)
}
