package pair

import (
	"context"
	"errors"
	"slices"
	"time"
)

// An administrator decides about two things. Quarantined messages have vanished from the active server, and the passive
// one keeps them (quarantine.go). A suspended mailbox has worse damage, so the service no longer copies it (sync.go).
//
// The command creates a file with a request (command.go), and the service adds a file with the answer. So only one process
// changes mailboxes.
const requestSuffix, answerSuffix = ".request", ".answer"

// request is an administrator's order about a mailbox, which the service carries out.
type request int

const (
	recoverMissing  request = iota // return quarantined mail, and all that only the passive side of a suspended mailbox has
	recoverAccepted                // copy the mail to the active server whose loss was accepted
	acceptLoss                     // the active server is right
	listMissing
)

// pendingRequest is the content of the file. An administrator can interrupt a command and give another one while the service
// still works on the first. So each request has an ID, which its answer repeats.
type pendingRequest struct {
	ID     string
	Wanted request
}

// loadRequest returns the request about a mailbox. Its ID is empty if there is none, or if the file cannot be read.
func loadRequest(files fileStore, user string) pendingRequest {
	return load[pendingRequest](files, nameFile(user, requestSuffix))
}

// answer is the result of a request.
type answer struct {
	ID       string
	Count    int              // of the messages that it concerns
	Messages []MissingMessage // only for listMissing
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

// awaitsDecision reports whether a request can have any effect.
func (r *checkpoint) awaitsDecision() bool {
	return r.isSuspended() || r.Quarantined > 0 || r.Accepted > 0
}

// findRequest returns the request that has no answer yet, and reports whether there is one.
func (a *account) findRequest() (pendingRequest, bool) {
	if !a.awaitsDecision() {
		return pendingRequest{}, false
	}

	// The command removes the request before the answer, so the answer is read first.
	answered := load[answer](a.pair.files, nameFile(a.user, answerSuffix))
	pending := loadRequest(a.pair.files, a.user)
	return pending, pending.ID != "" && pending.ID != answered.ID
}

func (a *account) hasRequest() bool {
	_, exists := a.findRequest()
	return exists
}

// answerRequest carries out a request, if there is one. Its error ends the job.
func (a *account) answerRequest(ctx context.Context) (err error) {
	pending, exists := a.findRequest()
	if !exists {
		return nil
	}
	wanted := pending.Wanted

	// The end of a suspension archives the passive mailbox, so the boundary must first know that it is incomplete. scheduleReseed ends
	// this job and leaves the request pending. A later job, for which mayReseed shows that the report was made, carries it out.
	isDecision := wanted == recoverMissing || wanted == acceptLoss
	endsSuspension := a.isSuspended() && isDecision
	isDamageReported := a.needsReseed() && a.mayReseed
	if endsSuspension && !isDamageReported {
		return a.scheduleReseed(RolledBack)
	}

	// New mail must be seen in all folders, even if no mail returns to them.
	if endsSuspension {
		if err := a.reviveUnlistedFolders(ctx); err != nil {
			return a.refuseRequest(ctx, err)
		}
	}

	result := answer{ID: pending.ID}
	switch wanted {
	case recoverMissing:
		result.Count, err = a.recoverMail(ctx)
	case recoverAccepted:
		result.Count, err = a.restoreQuarantined(ctx, acceptedPrefix)
	case acceptLoss:
		result.Count, err = a.acceptLoss(ctx)
	case listMissing:
		result.Messages, err = a.listMissing(ctx)
	}
	return a.storeAnswer(ctx, result, err)
}

// refuseRequest answers a request with the error of a job that cannot get as far as carrying it out. It returns that error.
func (a *account) refuseRequest(ctx context.Context, err error) error {
	pending, exists := a.findRequest()
	if !exists {
		return err
	}
	return a.storeAnswer(ctx, answer{ID: pending.ID}, err)
}

// storeAnswer ends a request. err is the error of the work on it, which storeAnswer returns together with its own.
func (a *account) storeAnswer(ctx context.Context, result answer, err error) error {
	if ctx.Err() != nil {
		return err // the request stays, and the next round continues
	}

	if err != nil {
		result.Failure = err.Error()
	}
	return errors.Join(err, store(a.pair.files, nameFile(a.user, answerSuffix), result))
}

// recoverMail gives the user all mail that is quarantined, or that only the passive side of a suspended mailbox has.
func (a *account) recoverMail(ctx context.Context) (int, error) {
	restored, err := a.restoreQuarantined(ctx, quarantinePrefix)
	if err != nil || !a.isSuspended() {
		return restored, err
	}

	copied, f, err := a.copyMissing(ctx)
	if err == nil {
		err = a.endSuspension(ctx, f)
	}
	return restored + copied, err
}

// acceptLoss lets the mail expire that recoverMail would give to the user.
func (a *account) acceptLoss(ctx context.Context) (int, error) {
	quarantined, err := a.fetchQuarantined(ctx, quarantinePrefix)
	if err == nil {
		err = a.hideMessages(ctx, "move", acceptedPrefix, quarantined)
	}
	if err != nil || !a.isSuspended() {
		return len(quarantined), err
	}

	// Copies leave the passive mailbox as it is, so that the administrator can still recover it after a failure.
	missing, f, err := a.findMissing(ctx)
	if err == nil {
		err = a.hideMessages(ctx, "copy", acceptedPrefix, missing)
	}
	if err == nil {
		err = a.endSuspension(ctx, f)
	}
	return len(quarantined) + len(missing), err
}

// endSuspension archives the passive mailbox. That must follow the last comparison at once, because the checkpoint is from before the
// damage, and cannot tell whether a later change is a deletion or another loss. f is the status of that comparison.
func (a *account) endSuspension(ctx context.Context, f folders) error {
	// The passive mailbox goes away, so its earlier use needs no merge, and no longer counts towards the next suspension.
	a.noteMergeDue(false)
	a.StrayUses = 0
	return a.archivePassive(ctx, f[a.active])
}

// listMissing describes the mail that the other requests concern.
func (a *account) listMissing(ctx context.Context) (list []MissingMessage, err error) {
	quarantined, quarantineErr := a.fetchQuarantined(ctx, quarantinePrefix)
	accepted, acceptedErr := a.fetchQuarantined(ctx, acceptedPrefix)
	f, err := a.readFolders(ctx)
	var missing copies
	if a.isSuspended() {
		missing, f, err = a.findMissing(ctx)
	}
	if err := errors.Join(quarantineErr, acceptedErr, err); err != nil {
		return nil, err
	}

	list, err = a.describeMessages(ctx, slices.Concat(missing, quarantined), f)
	if err != nil {
		return nil, err
	}
	expiring, err := a.describeMessages(ctx, accepted, f)
	for _, m := range expiring {
		m.IsAccepted = true
		list = append(list, m)
	}
	return list, err
}

func (a *account) describeMessages(ctx context.Context, messages copies, now folders) (list []MissingMessage, err error) {
	type row struct {
		Received number `json:"date.received.unixtime"`
		From     string `json:"hdr.from"`
		Subject  string `json:"hdr.subject"`
	}

	for target, some := range messages.sortInto(func(m message) string { return a.nameOrigin(m, now) }) {
		for _, q := range buildQueries(some) {
			rows, err := readRows[row](ctx, a, q.side, "fetch", q.after("date.received.unixtime hdr.from hdr.subject")...)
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
