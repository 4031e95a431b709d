package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
)

// An administrator decides about two things. Quarantined messages have vanished from the active server, and the passive
// one keeps them (quarantine.go). A suspended mailbox has worse damage, so the service no longer copies it (sync.go).
//
// The next job of the mailbox carries out the order, so that only one process changes mailboxes.

// Order is the wish of an administrator about a mailbox.
type Order struct {
	Action Action
	// Reply gets the answer at once, because the rest of the job can take hours. If a job ends without an answer, the order must be
	// part of the next request.
	Reply func(Answer)
}

// Action is what an Order asks for.
type Action int

// The actions of an Order.
const (
	RecoverMissing  Action = iota // return quarantined mail, and all that only the passive side of a suspended mailbox has
	RecoverAccepted               // copy the mail to the active server whose loss was accepted
	AcceptLoss                    // the active server is right
	ListMissing
)

// Answer is the result of an Order.
type Answer struct {
	Count    int              // of the messages that it concerns
	Messages []MissingMessage // only for ListMissing
	Failure  string
}

// MissingMessage is a message that the user does not have.
type MissingMessage struct {
	Folder     string // to which it would return
	Received   time.Time
	From       string
	Subject    string
	IsAccepted bool // an administrator has accepted its loss
}

// answerOrder carries out the order, if there is one. Its error ends the job.
func (j *job) answerOrder(ctx context.Context) (err error) {
	if j.Order == nil {
		return nil
	}
	if !j.last.summarize(j.user).AwaitsDecision() { // a suspension can also end by itself
		return j.sendAnswer(ctx, Answer{}, nil)
	}
	wanted := j.Order.Action

	// The end of a suspension archives the passive mailbox, so the boundary must first know that it is incomplete. scheduleReseed ends
	// this job and leaves the order pending. A later job, for which MayReseed shows that the report was made, carries it out.
	isDecision := wanted == RecoverMissing || wanted == AcceptLoss
	endsSuspension := j.last.isSuspended() && isDecision
	isDamageReported := j.last.needsReseed() && j.MayReseed
	if endsSuspension && !isDamageReported {
		return j.scheduleReseed(RolledBack)
	}

	// New mail must be seen in all folders, even if no mail returns to them.
	if endsSuspension {
		if err := j.reviveUnlistedFolders(ctx); err != nil {
			return j.refuseOrder(ctx, err)
		}
	}

	var result Answer
	switch wanted {
	case RecoverMissing:
		result.Count, err = j.recoverMail(ctx)
	case RecoverAccepted:
		result.Count, err = j.restoreQuarantined(ctx, acceptedPrefix)
	case AcceptLoss:
		result.Count, err = j.acceptLoss(ctx)
	case ListMissing:
		result.Messages, err = j.listMissing(ctx)
	}
	return j.sendAnswer(ctx, result, err)
}

// refuseOrder answers the order with the error of a job that cannot get as far as carrying it out. It returns that error.
func (j *job) refuseOrder(ctx context.Context, err error) error {
	return j.sendAnswer(ctx, Answer{}, err)
}

// sendAnswer ends the order, if there is one. err is the error of the work on it, which sendAnswer returns.
func (j *job) sendAnswer(ctx context.Context, result Answer, err error) error {
	if j.Order == nil || ctx.Err() != nil { // after an interruption, the next job continues
		return err
	}

	if err != nil {
		result.Failure = err.Error()
	}
	j.Order.Reply(result)
	return err
}

// recoverMail gives the user all mail that is quarantined, or that only the passive side of a suspended mailbox has.
func (j *job) recoverMail(ctx context.Context) (int, error) {
	restored, err := j.restoreQuarantined(ctx, quarantinePrefix)
	if err != nil || !j.last.isSuspended() {
		return restored, err
	}

	copied, f, err := j.copyMissing(ctx)
	if err == nil {
		err = j.endSuspension(ctx, f)
	}
	return restored + copied, err
}

// acceptLoss lets the mail expire that recoverMail would give to the user.
func (j *job) acceptLoss(ctx context.Context) (int, error) {
	quarantined, err := j.fetchQuarantined(ctx, quarantinePrefix)
	if err == nil {
		err = j.hideMessages(ctx, bySilentMove, acceptedPrefix, quarantined)
	}
	if err != nil || !j.last.isSuspended() {
		return len(quarantined), err
	}

	// Copies leave the passive mailbox as it is, so that the administrator can still recover it after a failure.
	missing, f, err := j.findMissing(ctx)
	if err == nil {
		err = j.hideMessages(ctx, bySilentCopy, acceptedPrefix, missing)
	}
	if err == nil {
		err = j.endSuspension(ctx, f)
	}
	return len(quarantined) + len(missing), err
}

// endSuspension archives the passive mailbox. That must follow the last comparison at once, because the checkpoint is from before the
// damage, and cannot tell whether a later change is a deletion or another loss. f is the status of that comparison.
func (j *job) endSuspension(ctx context.Context, f folders) error {
	j.last.noteDecision()
	return j.archivePassive(ctx, f[j.active])
}

// listMissing describes the mail that the other orders concern.
func (j *job) listMissing(ctx context.Context) (list []MissingMessage, err error) {
	quarantined, quarantineErr := j.fetchQuarantined(ctx, quarantinePrefix)
	accepted, acceptedErr := j.fetchQuarantined(ctx, acceptedPrefix)
	f, err := j.readFolders(ctx)
	var missing copies
	if j.last.isSuspended() {
		missing, f, err = j.findMissing(ctx)
	}
	if err := errors.Join(quarantineErr, acceptedErr, err); err != nil {
		return nil, err
	}

	list, err = j.describeMessages(ctx, slices.Concat(missing, quarantined), f)
	if err != nil {
		return nil, err
	}
	expiring, err := j.describeMessages(ctx, accepted, f)
	for _, m := range expiring {
		m.IsAccepted = true
		list = append(list, m)
	}
	return list, err
}

func (j *job) describeMessages(ctx context.Context, messages copies, now folders) (list []MissingMessage, err error) {
	type row struct {
		Received number `json:"date.received.unixtime"`
		From     string `json:"hdr.from"`
		Subject  string `json:"hdr.subject"`
	}

	for target, some := range messages.sortInto(func(m message) string { return j.restoreTarget(m, now) }) {
		for _, q := range buildQueries(some) {
			rows, err := mailbox.Fetch[row](ctx, j.on(q.side), "date.received.unixtime hdr.from hdr.subject", q.Query, mailbox.LongListing)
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
