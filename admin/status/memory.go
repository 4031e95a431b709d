package status

import (
	"cmp"
	"sync"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// memory knows since when the answers hold. After a start, this is unknown until an answer changes.
type memory struct {
	mu      sync.Mutex
	answers map[string]api.StatusAnswer // by question; Since is zero if it is unknown
}

// complete sets Since of the answers, unless it is known from the state.
func (m *memory) complete(answers *api.Answers, now mail.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	first := m.answers == nil
	if first {
		m.answers = map[string]api.StatusAnswer{}
	}
	for question, a := range map[string]*api.StatusAnswer{"accepted": &answers.Accepted, "delivered": &answers.Delivered, "protected": &answers.Protected} {
		last := m.answers[question]
		switch {
		case first:
		case last.Value != a.Value:
			a.Since = cmp.Or(a.Since, now)
		default:
			a.Since = cmp.Or(a.Since, last.Since)
		}
		m.answers[question] = *a
	}
}
