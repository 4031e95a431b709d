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

	messages := make([]*tables.Message, len(found))

	var readers sync.WaitGroup
	for part := range slices.Chunk(byID, len(byID)/messageReaders+1) {
		readers.Go(func() {
			var keys [][]byte
			for _, at := range part {
				keys = append(keys, tables.Tab(tables.TabMessage).Id(found[at].id))
			}
			for i, b := range t.GetAll(keys) {
				messages[part[i]] = t.MessageOf(keys[i], b)
			}
		})
	}
	readers.Wait()
	return messages
}

// messageReaders is how many goroutines read rows.
const messageReaders = 2
