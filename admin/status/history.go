package status

import (
	"cmp"
	"sync"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// answerHistory lets the status say for how long each of its answers (is mail accepted, delivered, protected?)
// has held. The replicated state records this only for some problems, so the member remembers its last answers.
// After a start of the member, the time is unknown (zero) until an answer changes.
type answerHistory struct {
	mu   sync.Mutex
	last api.Answers // guarded by mu; empty before the first status
}

// fillSince sets the time since which each answer has held, unless the state has supplied that time. It then remembers the
// answers for the next call.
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
