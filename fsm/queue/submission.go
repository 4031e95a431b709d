package queue

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A submission is a received message that a member proposes with Accept. The member repeats Accept until
// it knows the result, which must not create a second message. It may also give up and send the client a
// temporary error, and after its Withdraw no late Accept may succeed. So the first answer to a submission
// is stored under the id of its content, and never changes.

// SubmissionLife is how long the answer to a submission is kept, in the time of the state
// machine. An upload is refused after its not-after time, which is at most notAfterMax
// ahead. So when an answer is deleted, that submission can no longer be accepted.
const (
	SubmissionLife = time.Hour
	notAfterMax    = SubmissionLife / 2
)

// findAnswer returns the answer to a submission, if it was answered before.
func findAnswer(t *tables.Tx, id mail.ContentID) (command.Answer, bool) {
	s, ok := t.Submitted(id)
	return command.Answer{ID: s.ID, Refused: s.Refused}, ok
}

// recordAnswer stores the answer to a submission.
func recordAnswer(t *tables.Tx, id mail.ContentID, a command.Answer) {
	t.PutSubmitted(id, tables.Submitted{At: t.Now(), ID: a.ID, Refused: a.Refused})
}

// Withdraw applies the command Withdraw. If the submission has no answer yet, it is
// refused for good. The result is the answer that counts.
func Withdraw(t *tables.Tx, c command.Withdraw) command.Answer {
	if a, ok := findAnswer(t, c.Content); ok {
		return a
	}
	a := command.Refuse(451, "4.3.0", "withdrawn")
	recordAnswer(t, c.Content, a)
	return a
}

// ForgetSubmissions deletes answers that are older than SubmissionLife, at most limit of
// them. It reports whether there may be more.
func ForgetSubmissions(t *tables.Tx, limit int) bool {
	return t.DeleteSubmitted(t.Ago(SubmissionLife), limit) == limit
}
