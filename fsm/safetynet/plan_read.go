package safetynet

import (
	"slices"
	"sync"

	"mailraft/fsm/tables"
)

// readMessages loads the messages that a request's scan has found, and returns
// them in the same order. A message that has since been deleted is nil.
//
// A dry run spends nearly all its time here while an administrator waits, so we
// read the rows in storage order, using several goroutines. t must therefore
// come from a View rather than a Tx.
func readMessages(t tables.Tables, found []foundMessage) []*tables.Message {
	byID := make([]int, len(found)) // indexes into found, sorted by message ID
	for i := range byID {
		byID[i] = i
	}
	slices.SortFunc(byID, func(a, b int) int { return found[a].id.Compare(found[b].id) })

	messages := make([]*tables.Message, len(found))

	var readers sync.WaitGroup
	for batch := range slices.Chunk(byID, len(byID)/messageReaders+1) {
		readers.Go(func() {
			var keys [][]byte
			for _, at := range batch {
				keys = append(keys, tables.Tab(tables.TabMessage).ID(found[at].id))
			}
			// GetAll needs sorted keys, and skips those that don't exist.
			for i, b := range t.GetAll(keys) {
				messages[batch[i]] = t.DecodeMessage(keys[i], b)
			}
		})
	}
	readers.Wait()
	return messages
}

const messageReaders = 2
