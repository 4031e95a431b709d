package scheduler

import (
	"context"

	"mailraft/mailhost/replication"
)

// Only a job may modify a mailbox, so an administrator's request, such as one
// to recover quarantined mail, is carried out by the mailbox's next job. This
// file stores the request and waits for the response.

// submitRequest queues req for the mailbox's next job and waits for the
// response. Each mailbox can have only one pending request. If ctx is done
// first, the request is withdrawn. Otherwise a job could pick it up much later,
// and a decision such as accepting the loss of mail would apply to losses that
// the administrator hasn't seen.
func (p *Pair) submitRequest(ctx context.Context, req AdminRequest) (AdminResponse, error) {
	if req.Action == replication.DeleteKept { // a removed user has no jobs
		count, err := p.site.ExpireKept(req.User)
		p.hasExpiredArchives.Store(true)
		if err != nil {
			return AdminResponse{Answer: replication.Answer{Failure: err.Error()}}, nil
		}
		return AdminResponse{Answer: replication.Answer{Count: count}}, nil
	}

	// Each request gets its own channel, because an administrator can interrupt
	// one command and run another while a job is still working on the first.
	done := make(chan replication.Answer, 1)
	pending := &replication.AdminRequest{Action: req.Action}
	pending.Reply = func(a replication.Answer) {
		// Drop the answer if the request has been withdrawn or already answered.
		if p.adminRequests.CompareAndDelete(req.User, pending) {
			done <- a
		}
	}

	if _, isTaken := p.adminRequests.LoadOrStore(req.User, pending); isTaken {
		return AdminResponse{Answer: replication.Answer{Failure: "another command is in progress for this mailbox; " +
			"try again when it finishes"}}, nil
	}
	defer p.adminRequests.CompareAndDelete(req.User, pending)

	select {
	case a := <-done:
		return AdminResponse{Answer: a}, nil
	case <-ctx.Done():
		return AdminResponse{}, ctx.Err()
	}
}

// pendingAdminRequest returns the admin request waiting for user's next job, or
// nil if there isn't one.
func (p *Pair) pendingAdminRequest(user string) *replication.AdminRequest {
	value, _ := p.adminRequests.Load(user)
	pending, _ := value.(*replication.AdminRequest)
	return pending
}
