package queue

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A submission is a received message that a member proposes with Accept. The member repeats Accept until
// it knows the result, which must not create a second message. It may also give up and send the client a
// temporary error, and after its Withdraw no late Accept may succeed. So the first answer to a submission
// is stored under the id of its content, and never changes.

// notAfterMax limits how far ahead the not-after time of an upload may be, after which Accept refuses the upload.
// Answers are deleted after SubmissionLife, and a late Accept could then create a second message. Because of this limit,
// the not-after time has passed by then.
const notAfterMax = tables.SubmissionLife / 2

// findAnswer returns the answer to a submission, if it was answered before.
func findAnswer(t *tables.Tx, id mail.ContentID) (command.Answer, bool) {
	s, ok := t.Submitted(id)
	return command.Answer{ID: s.ID, Refused: s.Refused}, ok
}

// refuseSubmission stores the refusal of a submission, and returns it. An accepted submission needs no such call,
// because the row of its content is the answer.
func refuseSubmission(t *tables.Tx, id mail.ContentID, refusal *mail.Reply) command.Answer {
	t.PutSubmitted(id, tables.Submitted{At: t.Now(), Refused: refusal})
	return command.Answer{Refused: refusal}
}

// Withdraw applies the command Withdraw. If the submission has no answer yet, it is
// refused for good. The result is the answer that counts.
func Withdraw(t *tables.Tx, c command.Withdraw) command.Answer {
	if a, ok := findAnswer(t, c.Content); ok {
		return a
	}
	return refuseSubmission(t, c.Content, mail.Replyf(451, "4.3.0", "withdrawn"))
}
