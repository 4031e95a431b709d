package queue

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A member that has received a message proposes it, as a submission, with
// Accept. It retries until it learns the result, and those retries must not
// create a second message. It may also give up and send the client a temporary
// error, in which case no late Accept may succeed after its Withdraw. To
// guarantee both, we store a submission's first result under its content ID and
// never change it.

// maxNotAfter limits how far in the future an upload's not-after time can be.
// Stored results may be deleted after SubmissionRetention, and a late Accept could
// then create a second message. This limit ensures that the upload has expired
// by then, so the Accept is rejected.
const maxNotAfter = tables.SubmissionRetention / 2

// lookupResult returns the stored result for a submission, if it has one.
func lookupResult(t *tables.Tx, id mail.ContentID) (command.Result, bool) {
	s, ok := t.Submitted(id)
	return command.Result{ID: s.ID, Rejected: s.Rejection}, ok
}

// rejectSubmission stores a rejection as the submission's result, and returns
// it. There's no counterpart for accepted submissions, because their content
// row serves as the result.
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
