package queue

import (
	"cmp"
	"maps"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
)

// Each transaction with a next hop gets its own report, which rewrites the
// message's row on every member. A message that needs many transactions would
// therefore cost the square of its recipients, so we split it into pieces, like
// mail to a large group (see expand.go). That happens if it goes to many domains
// by MX delivery, or to a smart host that takes few recipients at a time.

const (
	transactionsPerPiece = 32
	// maxTransactions is the most that a message can need without being split.
	// It's higher because pieces have their own queue IDs and bounces.
	maxTransactions = 2 * transactionsPerPiece
)

// splitByTransactions divides recipients among as many messages as they need,
// which is usually one. The first also gets all those that aren't relayed.
func splitByTransactions(t tables.Tables, recipients []directory.Resolved) (parts [][]directory.Resolved) {
	if len(recipients) <= maxTransactions || !t.Settings().Boundary.UsesFormat(2) {
		return [][]directory.Resolved{recipients}
	}

	var notRelayed []directory.Resolved
	byHop := map[directory.Addr][]directory.Resolved{}
	for _, r := range recipients {
		if r.NextHop == "" {
			notRelayed = append(notRelayed, r)
		} else {
			byHop[r.NextHop] = append(byHop[r.NextHop], r)
		}
	}

	var transactions [][]directory.Resolved
	for _, addr := range slices.Sorted(maps.Keys(byHop)) {
		size := len(byHop[addr])
		if hop, _ := t.NextHop(addr); hop.Rate != "" { // without a rate, up to 100 recipients share a report
			size = cmp.Or(hop.MaxRecipients, size)
		}
		transactions = slices.AppendSeq(transactions, slices.Chunk(byHop[addr], size))
	}
	if len(transactions) <= maxTransactions {
		return [][]directory.Resolved{recipients}
	}

	for piece := range slices.Chunk(transactions, transactionsPerPiece) {
		parts = append(parts, slices.Concat(piece...))
	}
	parts[0] = append(notRelayed, parts[0]...)
	return parts
}
