package pair

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/mailbox"
)

// An administrator decides about two things. Quarantined messages have vanished from the active server, and the passive
// one keeps them (quarantine.go). A suspended mailbox has worse damage, so the service no longer copies it (sync.go).
//
// The command sends a request (command.go), and the next job of the mailbox carries it out. So only one process changes mailboxes.

// request is an administrator's order about a mailbox, which the service carries out.
type request int

const (
	recoverMissing  request = iota // return quarantined mail, and all that only the passive side of a suspended mailbox has
	recoverAccepted                // copy the mail to the active server whose loss was accepted
	acceptLoss                     // the active server is right
	listMissing
	listMailboxes // needs no job, and concerns all users
)

// pendingRequest is a request whose command waits. An administrator can interrupt that command and give another one while a job
// still works on the first, so each request has its own channel.
type pendingRequest struct {
	wanted   request
	answered chan Answer // has room for the answer
}

// Answer is the result of an Order.
type Answer struct {
	Count    int              // of the messages that it concerns
	Messages []MissingMessage // only for listMissing
	Failure  string

	// Only listMailboxes sets these.
	Affected []AffectedMailbox
	Removed  []RemovedMailbox // the oldest first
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

// submitRequest waits until a job has carried out an order. If ctx ends first, it withdraws the request, which would otherwise
// decide about the next damage too.
func (p *Pair) submitRequest(ctx context.Context, o Order) (Answer, error) {
	pending := &pendingRequest{wanted: o.Wanted, answered: make(chan Answer, 1)}
	if _, isTaken := p.requests.LoadOrStore(o.User, pending); isTaken {
		return Answer{Failure: "another command about it is running; repeat this one afterwards"}, nil
	}
	defer p.requests.CompareAndDelete(o.User, pending)

	select {
	case result := <-pending.answered:
		return result, nil
	case <-ctx.Done():
		return Answer{}, ctx.Err()
	}
}

// findRequest returns the request that has no answer yet, or nil.
func (p *Pair) findRequest(user string) *pendingRequest {
	value, _ := p.requests.Load(user)
	pending, _ := value.(*pendingRequest)
	return pending
}

// answerRequest carries out a request, if there is one. Its error ends the job.
func (a *account) answerRequest(ctx context.Context) (err error) {
	pending := a.pair.findRequest(a.user)
	if pending == nil {
		return nil
	}
	if !a.awaitsDecision() { // a suspension can also end by itself
		return a.sendAnswer(ctx, pending, Answer{}, nil)
	}
	wanted := pending.wanted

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

	var result Answer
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
	return a.sendAnswer(ctx, pending, result, err)
}

// refuseRequest answers a request with the error of a job that cannot get as far as carrying it out. It returns that error.
func (a *account) refuseRequest(ctx context.Context, err error) error {
	return a.sendAnswer(ctx, a.pair.findRequest(a.user), Answer{}, err)
}

// sendAnswer ends a request, which may be nil. err is the error of the work on it, which sendAnswer returns.
func (a *account) sendAnswer(ctx context.Context, pending *pendingRequest, result Answer, err error) error {
	if ctx.Err() != nil {
		return err // the request stays, and the next round continues
	}

	if err != nil {
		result.Failure = err.Error()
	}
	if a.pair.requests.CompareAndDelete(a.user, pending) {
		pending.answered <- result
	}
	return err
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
		err = a.hideMessages(ctx, bySilentMove, acceptedPrefix, quarantined)
	}
	if err != nil || !a.isSuspended() {
		return len(quarantined), err
	}

	// Copies leave the passive mailbox as it is, so that the administrator can still recover it after a failure.
	missing, f, err := a.findMissing(ctx)
	if err == nil {
		err = a.hideMessages(ctx, bySilentCopy, acceptedPrefix, missing)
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
	a.StrayUses, a.Reseeds = 0, 0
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
			rows, err := mailbox.Fetch[row](ctx, a.on(q.side), "date.received.unixtime hdr.from hdr.subject", q.Query, mailbox.LongListing)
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
