package status

import (
	"cmp"
	"sync"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// memory lets the status say for how long each of its answers (is mail accepted, delivered, protected?)
// has held. The replicated state records this only for some problems, so the member remembers its last answers.
// After a start of the member, the time is unknown (zero) until an answer changes.
type memory struct {
	mu   sync.Mutex
	last api.Answers // guarded by mu; empty before the first status
}

// complete sets Since of the answers, unless it is known from the state.
func (m *memory) complete(answers *api.Answers, now mail.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	setSince := func(a *api.StatusAnswer, last api.StatusAnswer) {
		if last.Value != "" && last.Value != a.Value {
			last.Since = now
		}
		a.Since = cmp.Or(a.Since, last.Since)
	}

	setSince(&answers.Readable, m.last.Readable)
	setSince(&answers.Failover, m.last.Failover)
	setSince(&answers.Accepted, m.last.Accepted)
	setSince(&answers.Delivered, m.last.Delivered)
	setSince(&answers.Protected, m.last.Protected)
	m.last = *answers
}
