package status

import (
	"cmp"
	"sync"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// answerHistory tracks how long each of the status's answers, such as whether
// mail is being accepted, has had its current value. The replicated state
// records a start time for only some problems, so we detect other changes by
// comparing successive statuses. After a restart, the time is unknown (zero)
// until the answer changes.
type answerHistory struct {
	mu   sync.Mutex
	last api.Answers // guarded by mu; empty before the first status
}

// fillSince sets Since on each answer that doesn't already have it, and saves
// the answers for the next call.
func (h *answerHistory) fillSince(answers *api.Answers, now mail.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	setSince := func(a *api.StatusAnswer, last api.StatusAnswer) {
		since := last.Since
		hasChanged := last.Value != "" && last.Value != a.Value
		if hasChanged {
			since = now
		}
		a.Since = cmp.Or(a.Since, since)
	}

	setSince(&answers.Readable, h.last.Readable)
	setSince(&answers.Failover, h.last.Failover)
	setSince(&answers.Accepted, h.last.Accepted)
	setSince(&answers.Delivered, h.last.Delivered)
	setSince(&answers.Protected, h.last.Protected)
	h.last = *answers
}
