package replication

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// The guard is a backstop for mistakes in the loss rules: mail that replication
// removed only expires if it exists elsewhere, or the ledger (ledger.go) has a
// record of its deletion.
//
// Whatever we take out of a user's folders ends up in a hidden one. A sync
// leaves it in RemovedFolder, and before an archive, we copy it to held folders.
// Mail only leaves those after an audit, which quarantines each message that
// nothing accounts for.

// heldPrefix is followed by the original folder's GUID. Held mail is released
// by the audit that follows the next verified push.
const heldPrefix = dovecot.RemovedPrefix + "held-"

func (m message) isHeld() bool { return strings.HasPrefix(m.Folder, heldPrefix) }

// holdPassive copies the passive server's mail to held folders, which stay in
// place when the mailbox is archived. That covers a loss on the active server
// before the reseed has finished.
//
// With a full disk or an unreadable file, insisting on it would block the
// reseed. A failure is therefore only logged, and left to holdLastCopies.
func (j *job) holdPassive(ctx context.Context) {
	unheld, err := j.fetchUnheld(ctx)
	j.releaseListingSlot() // without hard links, the copy can take hours
	if err == nil && len(unheld) > 0 {
		err = j.checkRoomToHold(ctx)
	}
	if err == nil {
		err = j.hideMessages(ctx, byCopyWithoutTombstones, heldPrefix, unheld)
	}
	if err == nil || ctx.Err() != nil {
		return
	}

	j.Logger.Warn("cannot copy all mail before reseeding, will only keep what the active server lacks", "mailbox", j.user, "error", err)
	// Dovecot keeps what it has copied. Free that space even if the mailbox is
	// suspended, because ending the suspension needs some.
	if checkDisks(ctx, j.clientOn(j.passive), j.passive.RoleName(j.active)) != nil {
		_ = j.audit(ctx, releasingHeld) // the next step will report a disk that's still full
	}
}

// holdLastCopies holds the passive server's mail that isn't held yet, deleted,
// accepted as lost or on the active server. The mailbox must not be archived if
// it fails.
func (j *job) holdLastCopies(ctx context.Context) error {
	unheld, err := j.fetchUnheld(ctx)
	if err != nil || len(unheld) == 0 {
		return err
	}
	onActive, err := j.fetchOwnFolders(ctx, []Side{j.active}, indexedFields)
	accepted, acceptedErr := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, acceptedPrefix+"*")
	if err := errors.Join(err, acceptedErr); err != nil {
		return err
	}

	deleted := j.loadLedger()
	last := unheld.except(onActive).except(accepted).filter(func(m message) bool { return deleted[m.GUID] == 0 })
	return j.hideMessages(ctx, byCopyWithoutTombstones, heldPrefix, last)
}

// fetchUnheld lists the passive server's live messages that have no held copy.
func (j *job) fetchUnheld(ctx context.Context) (copies, error) {
	own, ownErr := j.fetchOwnFolders(ctx, []Side{j.passive}, indexedFields)
	held, err := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, heldPrefix+"*")
	return own.filter(message.isLive).except(held), errors.Join(ownErr, err)
}

// auditAfterSync runs an audit if one is due. syncErr is the outcome of the
// job's sync, and is returned if it isn't nil.
//
// A job that scanned the message files is followed by an audit, which makes it
// daily, and also covers merges, reseeds and retries.
func (j *job) auditAfterSync(ctx context.Context, syncErr error) error {
	isDue := j.checkpoint.ScannedAt.After(j.checkpoint.AuditedAt) || j.hiddenStatus.countUnder(heldPrefix) > 0
	if syncErr == nil && isDue && !j.IsSwitching { // users are locked out during a switchover
		return j.audit(ctx, releasingHeld)
	}
	if classify(syncErr) == Failed && !doveadm.HasExitCode(syncErr, doveadm.ExitUnknownUser) {
		j.auditAfterFailure(ctx)
	}
	return syncErr
}

// auditAfterFailure lets mail expire even if syncs keep failing. If a full disk
// has held mail, it also releases that, since the reseed may need the space.
func (j *job) auditAfterFailure(ctx context.Context) {
	if j.checkpoint.isSuspended() {
		return
	}
	if s, full := j.findFullDisk(ctx); full != nil || time.Since(j.checkpoint.AuditedAt) > scanInterval {
		releasesHeld := full != nil && statusBySide{j.hiddenStatus[s]}.countUnder(heldPrefix) > 0
		_ = j.audit(ctx, releasesHeld) // the original failure is the more useful error
	}
}

// Values for audit's releasesHeld parameter.
const releasingHeld, keepingHeld = true, false

// audit quarantines the hidden mail that nothing accounts for. Of the rest, it
// destroys what has expired and, if releasesHeld is set, what is held.
func (j *job) audit(ctx context.Context, releasesHeld bool) (err error) {
	var before statusBySide
	for _, s := range BothSides {
		if before[s], err = j.readStatus(ctx, s, dovecot.RemovedPrefix+"*"); err != nil {
			return err
		}
	}

	switch {
	case before.countUnder(dovecot.RemovedFolder)+before.countUnder(heldPrefix) > 0:
		err = j.auditMessages(ctx, before, releasesHeld)
	case j.loadLedger() == nil: // from now on, a tombstone needs an explanation
		err = j.storeLedger(ledger{})
	}
	if err == nil {
		j.checkpoint.recordAudit(before, j.Began)
	}
	return err
}

// auditMessages does the work of audit. before is the hidden folders' status.
// Tombstones that were added later are left for the next audit.
func (j *job) auditMessages(ctx context.Context, before statusBySide, releasesHeld bool) error {
	// Until the checkpoint is on disk, tombstones are the only evidence for
	// what the last push did.
	if err := j.save(); err != nil {
		return err
	}
	own, ownErr := j.fetchOwnFolders(ctx, BothSides, indexedFields)
	hidden, err := j.fetchFolders(ctx, BothSides, datedFields, dovecot.RemovedPrefix+"*")
	if err := errors.Join(ownErr, err); err != nil {
		return err
	}
	all := slices.Concat(own, hidden.filter(func(m message) bool { return m.isRemoved }))
	deleted, err := j.updateLedger(all, before)
	if err != nil {
		return err
	}

	isAudited := func(m message) bool { return m.isHeld() || m.wasAlreadyIn(before[m.side][dovecot.RemovedFolder]) }
	suspects := hidden.filter(isAudited).except(own).except(hidden.without(isAudited))
	orphans, err := j.confirmOrphans(ctx, suspects.filter(func(m message) bool { return deleted[m.GUID] == 0 }))
	if err != nil {
		return err
	}

	// Free space first, since a new quarantine folder needs some.
	isExpired := func(m message) bool { return m.isRemoved && time.Since(time.Unix(int64(m.Saved), 0)) > retention }
	unneeded := j.excludeEvidence(hidden.filter(isAudited).filter(isExpired), all)
	if releasesHeld {
		unneeded = append(unneeded, hidden.filter(message.isHeld)...)
	}
	if err := j.destroy(ctx, unneeded.except(orphans)); err != nil {
		return err
	}
	if len(orphans) > 0 {
		j.Logger.Warn("replication removed messages with no record of their deletion, quarantining them",
			"mailbox", j.user, "messages", len(orphans))
		if err := j.hideMessages(ctx, byMoveWithoutTombstones, quarantinePrefix, orphans); err != nil {
			return err
		}
		j.checkpoint.addQuarantined(len(orphans))
	}

	for _, s := range BothSides {
		for _, name := range before[s].names() {
			if releasesHeld && strings.HasPrefix(name, heldPrefix) {
				_ = j.clientOn(s).DeleteIfEmpty(ctx, name) // a leftover folder is harmless
			}
		}
	}
	return nil
}

// confirmOrphans returns the suspects that are also missing from a second
// listing of the active server, where the user may have been moving them, and
// that the Safety Net hasn't delivered there under another GUID. It returns all
// held copies of a message, or else one of its tombstones.
func (j *job) confirmOrphans(ctx context.Context, suspects copies) (orphans copies, err error) {
	if len(suspects) == 0 {
		return nil, nil
	}
	onActive, err := j.fetchOwnAndRemoved(ctx, []Side{j.active}, messageFields)
	if err != nil {
		return nil, err
	}

	isSuspect, isFound, stamps := suspects.guids(), map[string]bool{}, map[mail.ID][]mail.Stamp{}
	for _, m := range onActive {
		isDeduplicated := !m.isLive() && m.hasFlag(mail.DuplicateKeyword)
		if isDeduplicated || m.isRemoved && isSuspect[m.GUID] {
			continue
		}
		isFound[m.GUID] = true
		stamps[m.stamp.ID] = append(stamps[m.stamp.ID], m.stamp)
	}
	// The queue ID alone proves nothing, since an edited copy has the same one.
	isResubmitted := func(m message) bool {
		return slices.ContainsFunc(stamps[m.stamp.ID], func(other mail.Stamp) bool { return other.Repeated || m.stamp.Repeated })
	}

	// Held copies go first, because they know their folder.
	isOrphan := map[string]bool{} // by GUID
	for _, q := range buildQueries(slices.Concat(suspects.filter(message.isHeld), suspects.without(message.isHeld))) {
		stamped, err := j.fetch(ctx, []Side{q.side}, messageFields, q.Query)
		if err != nil {
			return nil, err
		}
		for _, m := range stamped {
			isRedundant := m.isRemoved && isOrphan[m.GUID]
			if !isFound[m.GUID] && !isResubmitted(m) && !isRedundant {
				orphans, isOrphan[m.GUID] = append(orphans, m), true
			}
		}
	}
	return orphans, nil
}

// excludeEvidence filters expired tombstones, dropping those of deletions that
// haven't been replicated. Without its tombstone, the other server's copy would
// look like mail that this server has lost.
// all lists the user's own folders and RemovedFolder on both servers.
func (j *job) excludeEvidence(expired, all copies) copies {
	isExpiring := map[copyKey]bool{}
	for _, m := range expired {
		isExpiring[m.key()] = true
	}
	remains := [2]map[string]bool{{}, {}} // by GUID
	for _, m := range all {
		remains[m.side][m.GUID] = remains[m.side][m.GUID] || !isExpiring[m.key()] && !m.isExpunged
	}

	return expired.without(func(m message) bool {
		isNew := !m.wasAlreadyIn(j.checkpoint.RemovedStatus[m.side])
		wasActive := m.side == j.active || m.wasAlreadyIn(j.checkpoint.RemovedWhileActive)
		return isNew && wasActive && !remains[m.side][m.GUID] && remains[m.side.Other()][m.GUID]
	})
}
