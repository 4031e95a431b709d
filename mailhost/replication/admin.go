package replication

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file handles an administrator's requests to list, recover or write off
// missing mail. There are two kinds:
//
//   - Quarantined messages vanished from the active server, and are being kept
//     in hidden folders on the passive one (quarantine.go). The folders' names
//     start with quarantinePrefix, or with acceptedPrefix once the loss has
//     been accepted.
//   - In a suspended mailbox, which is too damaged to replicate (sync.go), the
//     passive server may have messages that the active one doesn't.
//
// Recovering the mail or accepting its loss ends a suspension with a reseed,
// which archives the passive mailbox. The hidden folders aren't archived, so
// the mail in them can still be recovered.
//
// A request is carried out by the mailbox's next job, so that only one process
// ever modifies mailboxes.

// AdminRequest is an administrator's request concerning a mailbox's missing mail.
type AdminRequest struct {
	Action Action
	// Reply is called as soon as the result is ready, because the rest of the
	// job can take hours. If a job ends without calling it, the caller must
	// pass the AdminRequest to the next job.
	Reply func(Answer)
}

// Action is the operation that an [AdminRequest] performs.
type Action int

const (
	// RecoverMissing restores quarantined mail, and mail that a suspended
	// mailbox has only on the passive server. It and AcceptLoss are the only
	// actions that end a suspension.
	RecoverMissing  Action = iota
	RecoverAccepted        // restore mail whose loss was previously accepted
	AcceptLoss             // treat the active server as correct, and let the missing mail expire
	ListMissing
	Reseed     // rebuild the passive mailbox, although it looks intact
	DeleteKept // delete a removed user's kept archives; this is for [Site.ExpireKept], not for a job
)

// Answer is the result of an [AdminRequest]. Failure holds the error message,
// and is empty on success.
type Answer struct {
	Count    int              // number of messages affected
	Messages []MissingMessage // set only for ListMissing
	Failure  string
	// Notes are paragraphs to show the administrator, even after a failure,
	// such as where the passive mailbox was archived.
	Notes []string
}

// MissingMessage describes a message that's missing from the user's mailbox but
// can be recovered.
type MissingMessage struct {
	Folder     string // the folder it would be restored to
	Received   time.Time
	From       string
	Subject    string
	IsAccepted bool // an administrator has accepted the loss, or it was from a shared folder
}

// handleAdminRequest carries out the pending admin request, if any. A job calls
// it at most once. It goes on to replicate the mailbox afterward, but must stop
// if this returns an error.
func (j *job) handleAdminRequest(ctx context.Context) (err error) {
	if j.AdminRequest == nil {
		return nil
	}

	// Only schedule the reseed. The next job's rules will suspend replication
	// rather than discard mail that only the passive server has.
	if j.AdminRequest.Action == Reseed {
		if err = j.scheduleReseed(RolledBack); err != errReseedPending {
			return j.failAnyAdminRequest(ctx, err)
		}
		_ = j.replyToAdmin(ctx, Answer{}, nil) // only returns the error that it's given
		return err
	}

	// There's nothing to do unless the mailbox is suspended or wiped, or has
	// mail in hidden folders. A suspension may have ended on its own since the
	// request was made.
	if !j.checkpoint.summarize(j.user).AllowsAdminRequest() {
		return j.replyToAdmin(ctx, Answer{}, nil)
	}
	action := j.AdminRequest.Action

	isDecision := action == RecoverMissing || action == AcceptLoss
	endsSuspension := j.checkpoint.isSuspended() && isDecision

	// Look for a conflict before changing anything, so that the passive mailbox
	// remains fit for a failover. Accepting the loss overrides a conflict, but
	// only one that the admin has been told about.
	overridesConflict := action == AcceptLoss && j.checkpoint.Conflict != ""
	if endsSuspension && !overridesConflict {
		if err := j.suspendOnConflict(ctx); err != nil {
			return j.failAnyAdminRequest(ctx, err)
		}
	}

	// Before a reseed, the cluster must be told not to rely on the passive
	// mailbox, so ending a suspension takes two jobs. In the first,
	// scheduleReseed marks that mailbox as missing some mail (RolledBack) and
	// returns errReseedPending. We don't reply, and the mailbox stays
	// suspended. The scheduler reports the damage, then passes the request to a
	// second job, with MayReseed set.
	isDamageReported := j.checkpoint.isReseedScheduled() && j.MayReseed
	if endsSuspension && !isDamageReported {
		return j.scheduleReseed(RolledBack)
	}

	// If the active server lost its mail but kept its indexes, Dovecot may
	// store new mail in folders that it no longer lists, where neither we nor
	// the user can see it. Make those folders visible again, whether or not we
	// have mail to restore to them.
	if endsSuspension {
		if err := j.reviveUnlistedFolders(ctx); err != nil {
			return j.failAnyAdminRequest(ctx, err)
		}
	}

	// Mail that the active server lost may still count toward the quota. Correct
	// that first, or new mail could bounce while a recovery adds it again.
	if action != ListMissing {
		if err := j.invalidateQuota(j.active); err != nil {
			return j.failAnyAdminRequest(ctx, err)
		}
		j.recalculateQuotas(ctx)
	}

	var result Answer
	switch action {
	case RecoverMissing:
		result.Count, err = j.recoverMail(ctx)
	case RecoverAccepted:
		result.Count, err = j.restoreQuarantined(ctx, acceptedPrefix)
	case AcceptLoss:
		result.Count, err = j.acceptLoss(ctx)
	case ListMissing:
		result.Messages, err = j.listMissing(ctx)
	}
	return j.replyToAdmin(ctx, result, err)
}

// failAnyAdminRequest replies to the pending admin request, if any, with an error
// that kept the job from carrying it out. It returns err.
func (j *job) failAnyAdminRequest(ctx context.Context, err error) error {
	return j.replyToAdmin(ctx, Answer{}, err)
}

// replyToAdmin completes the pending admin request, if any, reporting err as
// its failure. It returns err. It doesn't clear j.AdminRequest, so a second
// call would reply again.
func (j *job) replyToAdmin(ctx context.Context, result Answer, err error) error {
	if j.AdminRequest == nil || ctx.Err() != nil { // if the job was canceled, leave the request for the next one
		return err
	}

	if err != nil {
		result.Failure = err.Error()
	}
	if j.archiveNote != "" {
		result.Notes = append(result.Notes, j.archiveNote)
	}
	if j.checkpoint.Conflict != "" {
		result.Notes = append(result.Notes, j.describeConflict())
	}
	if j.checkpoint.Inventory.Lost > 0 {
		result.Notes = append(result.Notes, j.describeWipe())
	}
	j.AdminRequest.Reply(result)
	return err
}

// recoverMail restores all quarantined mail and returns the number of messages
// restored. For a suspended mailbox, it also restores the mail and settings
// that only the passive server has, and ends the suspension.
func (j *job) recoverMail(ctx context.Context) (int, error) {
	restored, err := j.restoreQuarantined(ctx, quarantinePrefix)
	if err != nil || !j.checkpoint.isSuspended() {
		return restored, err
	}

	incomplete, err := j.restoreSettings(ctx)
	if err != nil {
		return restored, err
	}
	copied, folders, err := j.copyMissing(ctx)
	if err == nil {
		// The archive resets the inventory, and some suspensions end a job before it checks for a wipe.
		err = j.checkWiped(ctx, folders)
	}
	if err == nil {
		err = j.endSuspension(ctx, folders)
	}
	return restored + copied, cmp.Or(err, incomplete)
}

// acceptLoss moves the mail that recoverMail would restore to hidden folders,
// where it will expire, and ends any suspension or report of a wipe. It returns
// the number of messages moved.
func (j *job) acceptLoss(ctx context.Context) (int, error) {
	if j.checkpoint.Inventory.Lost > 0 {
		j.checkpoint.clearWiped(j.Began)
		if err := j.save(); err != nil {
			return 0, err
		}
	}

	quarantined, err := j.fetchQuarantined(ctx, quarantinePrefix)
	if err == nil {
		err = j.hideMessages(ctx, byMoveWithoutTombstones, acceptedPrefix, quarantined)
	}
	if err != nil || !j.checkpoint.isSuspended() {
		return len(quarantined), err
	}

	// Copy rather than move, so that the passive mailbox is still intact and
	// recoverable if a later step fails. Neither transfer leaves tombstones,
	// because the user didn't remove this mail.
	missing, folders, err := j.findMissing(ctx)
	if err == nil {
		err = j.hideMessages(ctx, byCopyWithoutTombstones, acceptedPrefix, missing)
	}
	if err == nil {
		err = j.endSuspension(ctx, folders)
	}
	return len(quarantined) + len(missing), err
}

// endSuspension archives the passive mailbox, so that the next push copies
// everything again. It also cancels any pending merge and resets the counts,
// such as checkpoint.Reseeds, that lead to a suspension.
//
// Call it immediately after comparing the servers with findMissing or
// copyMissing, and pass the folder status that they returned. If a message left
// the active server in between, we couldn't tell whether it was deleted or
// lost, because the checkpoint predates the damage.
func (j *job) endSuspension(ctx context.Context, folders statusBySide) error {
	j.checkpoint.recordDecision()
	return j.archivePassive(ctx, folders[j.active])
}

// listMissing returns all mail that can be recovered: what only the passive
// server has if the mailbox is suspended, quarantined mail, and mail whose loss
// was accepted.
func (j *job) listMissing(ctx context.Context) (list []MissingMessage, err error) {
	quarantined, quarantineErr := j.fetchQuarantined(ctx, quarantinePrefix)
	accepted, acceptedErr := j.fetchQuarantined(ctx, acceptedPrefix)
	// describeMessages needs the folder status. For a suspended mailbox,
	// findMissing reads it again, and its result and error replace these.
	folders, err := j.readFolders(ctx)
	var missing copies
	if j.checkpoint.isSuspended() {
		missing, folders, err = j.findMissing(ctx)
	}
	if err := errors.Join(quarantineErr, acceptedErr, err); err != nil {
		return nil, err
	}

	list, err = j.describeMessages(ctx, slices.Concat(missing, quarantined), folders)
	if err != nil {
		return nil, err
	}
	expiring, err := j.describeMessages(ctx, accepted, folders)
	for _, m := range expiring {
		m.IsAccepted = true
		list = append(list, m)
	}
	return list, err
}

// describeMessages fetches the details of messages for display. current is the
// folder status, which determines where each would be restored.
func (j *job) describeMessages(ctx context.Context, messages copies, current statusBySide) (list []MissingMessage, err error) {
	type row struct {
		Received number `json:"date.received.unixtime"`
		From     string `json:"hdr.from"`
		Subject  string `json:"hdr.subject"`
	}

	for target, group := range messages.groupBy(func(m message) string { return j.restoreTarget(m, current) }) {
		for _, q := range buildQueries(group) {
			rows, err := mailbox.Fetch[row](ctx, j.clientOn(q.side), "date.received.unixtime hdr.from hdr.subject",
				q.Query, mailbox.LongListing)
			if err != nil {
				return nil, err
			}
			for _, r := range rows {
				received := time.Unix(int64(r.Received), 0)
				list = append(list, MissingMessage{Folder: target, Received: received, From: r.From, Subject: r.Subject})
			}
		}
	}
	return list, nil
}
