package safetynet

import (
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestPlanTracksOnlyPossibleDuplicates(t *testing.T) {
	id, other := mail.NewID(1e12, 5, 0), mail.NewID(1e12, 6, 0)
	for name, c := range map[string]struct {
		choice     choice
		recipients int
		remembered int
	}{
		"one delivery":     {choice: choice{origin: id}, recipients: 1},
		"two deliveries":   {choice: choice{origin: id}, recipients: 2, remembered: 1},
		"a resubmission":   {choice: choice{origin: other}, recipients: 1, remembered: 1},
		"resubmitted once": {choice: choice{origin: id, prior: priorSends{wasResubmitted: true}}, recipients: 1, remembered: 1},
	} {
		d := &decider{request: &tables.Request{}, planned: &plannedSends{recipients: map[uint64]struct{}{}}}
		c.choice.message = &tables.Message{ID: id, Recipients: make([]tables.Recipient, c.recipients)}
		c.choice.matchedIndexes, c.choice.recipients = []int{0}, []tables.Recipient{{Address: "bob@example.test"}}
		new(Plan).add(d, c.choice)
		if got := len(d.planned.recipients); got != c.remembered {
			t.Errorf("%s: %d recipients are remembered, want %d", name, got, c.remembered)
		}
	}
}
