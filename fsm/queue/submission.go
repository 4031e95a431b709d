package queue

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A member that has received a message proposes Accept with a submission, which
// describes the message. It retries until it learns the result, and those
// retries must not create a second message. It may also give up, send the
// client a temporary error and propose Withdraw. The client will then send the
// message again, so a delayed Accept must not succeed after the Withdraw. To
// guarantee both, we store a submission's first result under its content ID and
// never change it.

// maxNotAfter limits how far in the future Content.NotAfter can be. Stored
// results may be deleted after SubmissionRetention, so the upload must have
// expired by then, or a late Accept could create a second message.
const maxNotAfter = tables.SubmissionRetention / 2

// lookupResult returns the stored result for a submission, if it has one.
func lookupResult(t *tables.Tx, id mail.ContentID) (command.Result, bool) {
	s, ok := t.Submitted(id)
	return command.Result{ID: s.ID, Rejected: s.Rejection}, ok
}

// rejectSubmission stores a rejection as the submission's result, and returns
// it. Accepted submissions need no such record, because creating the message
// also stores its queue ID under the content ID.
func rejectSubmission(t *tables.Tx, id mail.ContentID, rejection *mail.Reply) command.Result {
	t.PutSubmitted(id, tables.Submitted{At: t.Now(), Rejection: rejection})
	return command.Result{Rejected: rejection}
}

// Withdraw permanently rejects a submission that doesn't have a result yet. It
// returns the submission's final result, which is a queue ID if Accept got
// there first.
func Withdraw(t *tables.Tx, c command.Withdraw) command.Result {
	if a, ok := lookupResult(t, c.Content); ok {
		return a
	}
	return rejectSubmission(t, c.Content, mail.Replyf(451, "4.3.0", "withdrawn"))
}
