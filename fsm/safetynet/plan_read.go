package safetynet

import (
	"slices"
	"sync"

	"mailraft/fsm/tables"
)

// readMessages reads the messages that the dry run of a resubmit request has found, and returns them in
// the same order. A message that was removed meanwhile is nil. An operator waits for the dry run, which
// spends nearly all of its time on reading. So the rows are read in the order in which they are stored,
// and by several goroutines.
func readMessages(t tables.Tables, found []foundMessage) []*tables.Message {
	byID := make([]int, len(found)) // positions in found, sorted by message ID
	for i := range byID {
		byID[i] = i
	}
	slices.SortFunc(byID, func(a, b int) int { return found[a].id.Compare(found[b].id) })
	keys := make([][]byte, len(found))
	for i, at := range byID {
		keys[i] = tables.Tab(tables.TabMessage).Id(found[at].id)
	}
	messages := make([]*tables.Message, len(found))
	var readers sync.WaitGroup
	for part := range messageReaders {
		readers.Go(func() {
			from := len(keys) * part / messageReaders
			to := len(keys) * (part + 1) / messageReaders
			for i, b := range t.GetAll(keys[from:to]) {
				messages[byID[from+i]] = t.MessageOf(keys[from+i], b)
			}
		})
	}
	readers.Wait()
	return messages
}

// messageReaders is how many goroutines read rows.
const messageReaders = 2
