package pair

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"mailraft/internal/mail"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/mailbox"
)

// This file makes the passive mailbox of one user equal to the active one. The first of these rules that applies decides:
//
//  1. The active mailbox is damaged: suspend replication, so that the damage does not reach the passive one. If it only lacks a few
//     messages, quarantine them on the passive server (quarantine.go), and continue with rule 4.
//  2. The passive mailbox has mail of its own, and is damaged or was never used: suspend replication, so that this mail is not discarded.
//  3. The passive mailbox is damaged: archive it, and reseed it (reseed.go).
//  4. The passive mailbox has been used, as after a failover: merge the two (merge.go), and continue with rule 5.
//  5. Copy the changes of the active mailbox, in one direction (push.go).
//
// Rules 1 to 4 need a list of all messages (damage.go). That is costly, so it is made only if the counters of the folders
// show something unusual.
//
// The rules compare the mailbox with its checkpoint, which has the state at the last verified push. A suspension leaves the mailbox alone
// until an administrator decides (request.go). doc.go defines the other words.

// syncAttempts allows for a merge of folders, for indexes that Dovecot repairs, and for users who change their mail meanwhile.
const syncAttempts = 4

// suspendedError means that the service leaves a mailbox alone until an administrator decides.
type suspendedError struct{ user, reason string }

// Error returns the reason and the remedy.
func (e suspendedError) Error() string {
	remedy := mail.ShellCommand("mailraft dovecot recover", e.user)
	return e.reason + "; replication of the mailbox is suspended; on either server, run: " + remedy +
		`; if the active server is right or the user is new, use "accept" instead`
}

// synchronize makes the passive mailbox equal to the active one. It sets Through if the passive server has all that the active
// one had when the round began. It may return an error nevertheless.
func (a *account) synchronize(ctx context.Context) (err error) {
	mayHaveNewMail := a.seen[a.active] == 0 || a.seen[a.active] != a.Fingerprints[a.active]
	a.Fingerprints = fingerprints{}

	// Bring the checkpoint up to date with the roles. noteRemoved must run once in each activation, and sets NotedIn.
	a.followRoles(a.round.passive)
	if a.NotedIn != a.round.activation {
		if err := a.noteRemoved(ctx); err != nil {
			return a.refuseRequest(ctx, err)
		}
	}
	if a.FirstActivation == 0 {
		a.FirstActivation = a.round.activation
	}

	// An administrator's request comes first, because it may end a suspension.
	if err := a.answerRequest(ctx); err != nil {
		return err
	}

	// Further attempts could reseed single folders, and so use more space each time.
	if a.IsOverLimit {
		return a.suspend(overLimit)
	}

	// A reseed empties the passive mailbox, on which a failover may still rely. So it waits until the boundary knows of the damage.
	if a.needsReseed() && !a.mayReseed {
		return errReseedPending
	}

	mayHaveMoved := a.mustLocate || !a.seen.isKnown() || a.isCheckDue(a.began)
	if a.pair.looksAtFiles && mayHaveMoved {
		if err := a.locate(ctx); err != nil {
			return err
		}
	}

	// Opening all folders would cost too much in the hourly check of each mailbox.
	if mayHaveNewMail {
		a.isIndexed = a.indexDeliveries(ctx)
	}
	if err := a.attemptRepeatedly(ctx); err != nil {
		return err
	}

	// IsUnclaimed means that the active server has used the mailbox without raising its UIDs (marker.go). While that lasts, the
	// mailbox gets no fingerprints, so that later rounds do not skip it as unchanged.
	if a.IsUnclaimed {
		err = a.checkClaim(ctx)
	}
	if err != nil {
		a.Fingerprints = fingerprints{}
	}
	return errors.Join(err, a.save())
}

// attemptRepeatedly applies the rules until that succeeds, up to syncAttempts times. If the mailboxes stay different, it schedules
// a reseed.
func (a *account) attemptRepeatedly(ctx context.Context) (err error) {
	differences := 0
	for attempt := 1; attempt <= syncAttempts; attempt++ {
		a.isRetry = attempt > 1
		if err = a.attempt(ctx); errors.Is(err, errDiffers) {
			differences++
			err = errors.Join(err, a.renameStrayFolders(ctx))
		}

		isDecided := err == nil || err == errPostponed || isAboutDamage(err)
		if isDecided || ctx.Err() != nil {
			break
		}
		a.SyncState = "" // the next push compares everything

		if errors.As(err, new(badFileError)) {
			break
		}
	}

	// A single difference may come from a user's changes during the comparison.
	staysDifferent := errors.Is(err, errDiffers) && differences > 1
	if !staysDifferent {
		return err
	}

	a.pair.Logger.Warn("the passive mailbox stays different", "mailbox", a.user, "error", err)
	return a.reseedWithinLimit(RolledBack)
}

// isAboutDamage reports whether an error only says that the mailbox waits for a reseed, or is suspended.
func isAboutDamage(err error) bool {
	return err == errReseedPending || errors.As(err, new(suspendedError))
}

// noteRemoved sets RemovedWhileActive for a new activation. Otherwise the mail that the site has removed with "doveadm expunge"
// while the passive server was active would look like mail that a run has removed without a cause.
func (a *account) noteRemoved(ctx context.Context) error {
	hidden, err := a.readStatus(ctx, a.passive, removedPattern)
	if err != nil {
		return err
	}

	a.RemovedWhileActive, a.NotedIn = hidden[dovecot.RemovedFolder], a.round.activation
	if a.RemovedWhileActive.UIDNext == a.Removed[a.passive].UIDNext {
		return nil
	}
	return a.save() // before a run adds to that folder
}

// attempt applies the rules once.
func (a *account) attempt(ctx context.Context) error {
	f, err := a.readAllFolders(ctx)
	if err != nil {
		return err
	}
	a.noteHidden(f)
	a.meter.messages.Store(int64(f[a.active].countMessages()))

	// In an unusual case, the counters of the folders are not enough, and all messages must be listed.
	active, passive := a.active, a.passive
	isNewActivation := a.Activation != a.round.activation
	isPassiveChanged := !maps.Equal(f[passive], a.Folders[passive])
	needsCheck := isPassiveChanged || a.needsRepair() || a.isReadingDue()
	isUnusual := a.isRetry || isNewActivation || needsCheck

	if err := a.deleteExpired(ctx); err != nil {
		return err
	}
	subscribed, err := a.on(active).ListSubscriptions(ctx)
	if err != nil {
		return err
	}
	a.subscribed = subscribed

	// If both servers have the counters of the checkpoint, they still have the same mail.
	isUnchanged := maps.Equal(f[active], a.Folders[active]) && a.subscribed == a.Subscribed
	hasWork := !isUnchanged || isUnusual || a.isTidyingDue()
	if !hasWork {
		a.Through, a.Fingerprints = a.began, a.seen
		a.Deleted[active] = f[active].findExpunged() // no deletion is under way, so all tombstones in Expunged are old
		return nil
	}

	if err := errors.Join(a.checkLinks(ctx, active, f[active]), a.checkLinks(ctx, passive, f[passive])); err != nil {
		return err
	}
	if f, err = a.adoptReplica(ctx, f); err != nil {
		return err
	}
	if f, err = a.limitDeletedMail(ctx, f); err != nil {
		return err
	}

	// Usually, the counters show that the user has only received, moved or deleted mail, and rule 5 is enough. But they hide a
	// restored backup that has got as much new mail as it lacks. Its latest UIDs then name other messages than on the passive server.
	isUnusual = isUnusual || f[active].mayHideLoss(a.Folders[active], f[passive])
	if !isUnusual {
		latest, err := a.fetchLatest(ctx, f)
		if err != nil {
			return err
		}
		if !hasConflict(latest) {
			return a.push(ctx, f, latest, comparingCounters)
		}
	}

	// An emptied passive mailbox needs no listing, so the boundary soon learns of an empty server.
	isEmptied := f[passive].countMessages() == 0 && a.Folders[passive].countShown() > 0
	canReseed := f[active].countMessages() > 0 && !a.needsReseed()
	if isEmptied && canReseed {
		return a.reseedWithinLimit(Emptied)
	}

	// List all messages, and apply rules 1 to 4.
	mayLackFiles := a.isRetry || isPassiveChanged || a.needsReseed()
	found, err := a.examine(ctx, f, mayLackFiles || a.isReadingDue())
	if err != nil {
		return err
	}
	if f, err = a.resumeFirstCopy(ctx, f, &found); err != nil {
		return err
	}
	if f, err = a.resolve(ctx, f, found, isPassiveChanged); err != nil {
		return err
	}

	if a.isFirstCopy() {
		if err := a.measureFirstCopy(ctx, f); err != nil {
			return err
		}
	}

	recent, err := a.fetchRecent(ctx, []side{active}, lookBack)
	if err != nil {
		return err
	}
	return a.push(ctx, f, recent, comparingMessages)
}

// noteHidden records the counters of the hidden folders. f is the status of the user's folders.
func (a *account) noteHidden(f folders) {
	a.Quarantined, a.Accepted = a.hidden.countQuarantined(quarantinePrefix), a.hidden.countQuarantined(acceptedPrefix)

	// If no message has left the folders of a server, its new tombstones in RemovedFolder prove nothing. A backup has left them.
	for _, s := range bothSides {
		if maps.Equal(f[s], a.Folders[s]) {
			removed := a.hidden[s][dovecot.RemovedFolder]
			if s == a.passive {
				a.Untidied += max(removed.countGainedSince(a.Removed[s]), 0)
			}
			a.Removed[s] = removed
		}
	}
}

// resolve applies rules 1 to 4, and returns the status of the folders afterwards.
func (a *account) resolve(ctx context.Context, f folders, found findings, isPassiveChanged bool) (folders, error) {
	active, passive := a.active, a.passive
	marker, err := a.readMarker(ctx, passive)
	if err != nil {
		return f, err
	}

	// A login or a delivery leaves a marker. Without one, no user has made the changes of the passive mailbox.
	isJustUsed := marker.exists && isPassiveChanged
	// A failover can also leave mail behind that was never copied, and is older than our markers.
	isLeftBehind := a.IsOnlyOn[passive] && len(found.own) > 0
	isUsed := a.NeedsMerge || isJustUsed || isLeftBehind
	isPassiveDamaged := found.isDamaged(passive) || a.needsReseed()
	if isPassiveDamaged {
		a.markDamage(RolledBack)
	}

	// A few lost messages of the active server are only quarantined, and the copying can go on. Any other damage means that more
	// is wrong than a few files, and so does a suspension that has not ended.
	lost := found.lost[active]
	isOnlyDamage := !found.isRolledBack[active] && !isPassiveDamaged && !a.isSuspended()
	isSmallLoss := isOnlyDamage && !a.isMassLoss(len(lost))
	hasRaisedUIDs := isUsed && marker.block > 0

	a.noteCompared(active, len(lost) > 0 && number(len(lost)) >= f[passive].countShown())

	switch {
	case len(lost) > 0 && !isSmallLoss:
		// A push would repeat the loss on the passive server, which has the last copies.
		return f, a.suspend(fmt.Sprintf("the active server has lost %d messages that the passive one has", len(lost)))
	case found.isRolledBack[active] && f[passive].countMessages() > 0:
		// A push would roll the passive server back too.
		return f, a.suspend("the active server has an older state than before, or has lost an index")
	case len(found.own) > 0 && (isPassiveDamaged || !isUsed):
		// Only a merge brings this mail to the active server, and a merge needs a passive mailbox that is sound and was used.
		// A push or a reseed would discard the mail.
		return f, a.suspend(fmt.Sprintf("only the passive server has %d messages, but it is damaged or was never active", len(found.own)))
	case hasRaisedUIDs && a.countStrayUse() > strayUsesMax:
		// Each merge passes the raised UIDs on to the active server, which would soon have none left.
		return f, a.suspend("the mailbox is used on the passive server again and again; let only the master user mailraft log in there")
	case isPassiveDamaged && !a.needsReseed():
		// The boundary must learn of the damage first, so a later job archives the mailbox.
		a.logPassiveDamage(found)
		return f, a.reseedWithinLimit(RolledBack)
	}

	// Nothing suspends the mailbox. Quarantine the lost mail before a run can remove it from the passive server too.
	if len(lost) > 0 {
		if err := a.quarantine(ctx, lost); err != nil {
			return f, err
		}
	}
	if a.isSuspended() { // Control reads this from the disk, and the following push can take long
		a.advance(syncSafe)
		if err := a.save(); err != nil {
			return f, err
		}
	}

	// End the sessions on the passive server. That removes the marker, so the checkpoint must remember that a merge is needed.
	a.noteMergeDue(isUsed && !isPassiveDamaged)
	mayHaveSessions := marker.exists || isUsed
	if mayHaveSessions && !isPassiveDamaged {
		if err := a.releasePassive(ctx); err != nil {
			return f, err
		}
		if err := a.noticeLateUse(ctx, f[passive]); err != nil {
			return f, err
		}
	}

	switch {
	case isPassiveDamaged:
		err = a.archivePassive(ctx, f[active])
	case isUsed:
		err = a.merge(ctx, f)
	default:
		return f, nil
	}
	if err != nil {
		return f, err
	}
	return a.readFolders(ctx)
}

// suspend records that the mailbox must not be replicated, and returns the error that says why.
func (a *account) suspend(reason string) error {
	a.advance(syncUnsafe)
	if err := a.save(); err != nil {
		return err
	}
	return suspendedError{user: a.user, reason: reason}
}

// These are the values for opensAll of examine.
const openingFiles, trustingIndex = true, false

// examine lists all messages of both servers, and judges them. With opensAll, it first opens each message.
func (a *account) examine(ctx context.Context, f folders, opensAll bool) (found findings, err error) {
	if f[a.passive].countMessages() == 0 && a.Folders[a.passive] == nil { // the first copy can destroy nothing
		a.ReadAt = a.began
		return found, nil
	}
	if opensAll {
		if err := a.openAllMessages(ctx); err != nil {
			return found, err
		}
	}

	// Dates and stamps cost a look at each file, and matter only if a server lacks mail. So a large mailbox is first judged without them.
	listings := []string{messageFields}
	if a.isLarge {
		listings = []string{placeFields, messageFields}
	}

	var all copies
	var now folders
	for _, fields := range listings {
		if all, err = a.fetchEverything(ctx, bothSides, fields); err != nil {
			return found, err
		}
		if now, err = a.readFolders(ctx); err != nil {
			return found, err
		}
		if found = a.judge(now, all, a.active); !found.lacksMail() {
			return found, nil
		}
	}

	// A listing misses a message that the user moves meanwhile to a folder that it has passed. A second one finds its new copy.
	if len(found.lost[a.active])+len(found.own) > 0 {
		if all, now, err = a.listActiveAgain(ctx, all, now); err != nil {
			return found, err
		}
		found = a.judge(now, all, a.active)
	}

	if !found.isRolledBack[a.active] {
		found.lost[a.active] = a.leaveOutExpected(ctx, now, found.lost[a.active])
	}
	return found, nil
}

// listActiveAgain adds a second listing of the active server to all, and returns the status afterwards. before is the status
// between the two listings.
func (a *account) listActiveAgain(ctx context.Context, all copies, before folders) (copies, folders, error) {
	again, err := a.fetchEverything(ctx, []side{a.active}, messageFields)
	if err != nil {
		return nil, before, err
	}
	after, err := a.readFolders(ctx)
	if err != nil {
		return nil, after, err
	}

	// A folder that is renamed can escape both listings, and leaves no copies.
	isSame := func(one, other folder) bool { return one.GUID == other.GUID }
	if !maps.EqualFunc(before[a.active], after[a.active], isSame) {
		return nil, after, errors.New("the user has changed folders while their messages were listed")
	}

	isListed := map[place]bool{}
	for _, m := range again {
		isListed[m.place()] = true
	}
	isListedAgain := func(m message) bool { return m.side == a.active && isListed[m.place()] }
	return append(all.without(isListedAgain), again...), after, nil
}

// openAllMessages makes both servers notice lost files. They then repair their indexes, so that the counters show the loss.
func (a *account) openAllMessages(ctx context.Context) (err error) {
	for _, s := range bothSides {
		err = errors.Join(err, a.openMessages(ctx, s))
	}

	if err == nil {
		a.ReadAt = a.began
	}
	return err
}

// openMessages makes one server look for the file of each message.
func (a *account) openMessages(ctx context.Context, s side) (err error) {
	if a.pair.Format == "maildir" { // it is enough that Dovecot reads the directories
		return a.on(s).Rescan(ctx)
	}

	for _, pattern := range a.pair.Patterns {
		err = errors.Join(err, a.on(s).OpenMessages(ctx, mailbox.InFolders(pattern)))
	}
	return err
}

// runSync runs "doveadm sync" on one server, towards the other, and returns its state. The caller compares the mailboxes in any case.
func (a *account) runSync(ctx context.Context, from side, run mailbox.Run) (state string, err error) {
	a.endListing() // a run may take hours

	// doveadm's own idle timeout would end a run while the other server copies a large folder within its disk.
	if !run.IsShort {
		run.IdleTimeout = stallTimeout*2/3 + a.meter.allowSilence()
	}

	source := from
	if run.IsReverse {
		source = from.other()
	}
	state, err = a.on(from).Sync(ctx, run)
	return state, a.explainBadFile(source, err)
}
