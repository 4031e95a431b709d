package safetynet

import (
	"bytes"
	"slices"
	"strings"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A resubmit request scans an index to find the deliveries that it should
// repeat. The scan normally walks the Safety Net index one mailbox database at
// a time. Each delivery has one key there:
//
//	table prefix, database name, delivery time, queue ID, recipient index
//
// A request for queue IDs walks its own list instead, and a request for a
// Message-ID header uses the Message-ID index.
//
// Each log entry scans one small batch. Request.Cursor holds the last key
// scanned, and is updated by the same entry that creates the new messages, so a
// crash can't skip or repeat a delivery.

// foundMessage is a message found by the scan. Deliveries of the same message
// that are adjacent in the index are resubmitted together.
type foundMessage struct {
	id               mail.ID
	recipientIndexes []int  // indexes of the recipients found; nil means all
	cursor           []byte // the Request.Cursor that resumes the scan after this message
}

// appendDelivery adds the delivery with index key k to found, merging it into
// the last element if it's for the same message. It keeps a reference to k.
func appendDelivery(found []foundMessage, k tables.Key) []foundMessage {
	d := tables.ParseDelivery(k)
	if len(found) == 0 || found[len(found)-1].id != d.ID {
		found = append(found, foundMessage{id: d.ID})
	}

	last := &found[len(found)-1]
	last.recipientIndexes, last.cursor = append(last.recipientIndexes, d.Recipient), k
	return found
}

// nextDeliveries scans up to limit more deliveries and advances r.Cursor. limit
// must be positive, and is only exceeded to finish the last message's
// deliveries. It sets r.Scanned on reaching the end. The results haven't been
// checked against r's filter, so the caller must test each one with matches.
func nextDeliveries(t tables.Tables, r *tables.Request, limit int) []foundMessage {
	switch {
	case len(r.IDs) > 0:
		return nextByID(t, r, limit)
	case r.MessageID != "":
		return nextByMessageID(t, r, limit)
	}

	var found []foundMessage
	start := scanIndex(r)
	if r.Cursor != nil {
		start = tables.KeyAfter(r.Cursor)
	}

	databasePrefix := nextDatabasePrefix(t, r, start)
	for databasePrefix != nil && limit > 0 {
		from, to := tables.DeliveredBetween(databasePrefix, r.Start, r.End)
		if bytes.Compare(start, from) > 0 {
			from = start
		}

		for k := range t.Scan(from, to) {
			if limit <= 0 && tables.ParseDelivery(k).ID != found[len(found)-1].id { // at the limit, and the last message is complete
				return found
			}
			r.Cursor = slices.Clone(k)
			found = appendDelivery(found, r.Cursor)
			limit--
		}

		start = databasePrefix.End()
		r.Cursor = start // just past this database's keys and not a key itself, so resuming after it skips nothing
		databasePrefix = nextDatabasePrefix(t, r, start)
		limit-- // even an empty database costs a lookup
	}

	r.Scanned = databasePrefix == nil
	return found
}

// scanIndex returns the prefix of the index that r scans. Bounced (returned)
// mail has a separate index with the same key layout, so that it's never
// mistaken for delivered mail, and so does relayed mail.
func scanIndex(r *tables.Request) tables.Key {
	switch {
	case r.Relay.Relayed:
		return tables.RelayIndex(r.Bounced)
	case r.Bounced:
		return tables.Tab(tables.TabBounced)
	}
	return tables.Tab(tables.TabSafetyNet)
}

// nextByID implements nextDeliveries for a request with queue IDs. r.IDs is
// sorted, and the cursor is the last ID scanned.
func nextByID(t tables.Tables, r *tables.Request, limit int) (found []foundMessage) {
	for _, id := range r.IDs {
		if bytes.Compare(id[:], r.Cursor) <= 0 {
			continue
		}
		if len(found) == limit {
			return found
		}

		if _, ok := t.Message(id); ok {
			found = append(found, foundMessage{id: id, cursor: id[:]})
		}
		r.Cursor = id[:]
	}
	r.Scanned = true
	return found
}

// nextByMessageID implements nextDeliveries for a request with a Message-ID.
// The index has one key per message, so all of a message's recipients are found
// together.
func nextByMessageID(t tables.Tables, r *tables.Request, limit int) (found []foundMessage) {
	base := tables.MessageIDPrefix(r.MessageID)
	start := base
	if r.Cursor != nil {
		start = tables.KeyAfter(r.Cursor)
	}

	for k := range t.Scan(start, base.End()) {
		if len(found) == limit {
			return found
		}
		r.Cursor = slices.Clone(k)
		found = append(found, foundMessage{id: tables.LastID(k), cursor: r.Cursor})
	}
	r.Scanned = true
	return found
}

// nextDatabasePrefix returns the index prefix of the first database at or after
// start that matches r, or nil if there is none.
func nextDatabasePrefix(t tables.Tables, r *tables.Request, start tables.Key) tables.Key {
	if r.Database != "" {
		prefix := scanIndex(r).Str(strings.ToLower(r.Database))
		if bytes.Compare(start, prefix.End()) >= 0 {
			return nil
		}
		return prefix
	}
	for k := range t.Scan(start, scanIndex(r).End()) {
		nameEnd := 2 + bytes.IndexByte(k[2:], 0) // the NUL-terminated name follows the two-byte table prefix
		return slices.Clone(k[:nameEnd+1])
	}
	return nil
}

// ScanProgress counts the deliveries in r's interval that the scan has passed
// and those still ahead of it, including ones that don't match r's filter. ok
// is false if the total exceeds limit, if the scan has finished, or if r
// selects messages by ID and so doesn't scan an interval.
func ScanProgress(t tables.Tables, r *tables.Request, limit int) (passed, ahead int, ok bool) {
	if r.Scanned || r.SelectsByID() {
		return 0, 0, false
	}

	databasePrefix := nextDatabasePrefix(t, r, scanIndex(r))
	for databasePrefix != nil {
		for k := range t.Scan(tables.DeliveredBetween(databasePrefix, r.Start, r.End)) {
			switch {
			case passed+ahead == limit:
				return 0, 0, false
			case bytes.Compare(k, r.Cursor) <= 0:
				passed++
			default:
				ahead++
			}
		}
		databasePrefix = nextDatabasePrefix(t, r, databasePrefix.End())
	}
	return passed, ahead, true
}

// isAheadOfScan reports whether r's scan has yet to reach the delivery to m's
// i-th recipient.
func isAheadOfScan(r *tables.Request, m *tables.Message, i int) bool {
	switch {
	case r.Scanned:
		return false
	case r.Cursor == nil: // the scan hasn't started
		return true
	}

	// Build the value that the cursor would have at this delivery, which
	// depends on the kind of scan.
	k := scanIndex(r).Bytes(m.DeliverySuffix(i))
	switch {
	case len(r.IDs) > 0:
		k = m.ID[:]
	case r.MessageID != "":
		k = tables.MessageIDPrefix(r.MessageID).ID(m.ID)
	}
	return bytes.Compare(k, r.Cursor) > 0
}

// matches reports whether r applies to the delivery to m's i-th recipient. A
// request selects either bounced or delivered mail, and either for mailboxes or for
// next hops, never both.
func matches(t tables.Tables, r *tables.Request, m *tables.Message, i int) bool {
	// i may have come from an index key rather than from m, so check it to be safe.
	if i >= len(m.Recipients) {
		return false
	}

	rc := &m.Recipients[i]
	switch {
	case r.Relay.Relayed:
		hasFailed := rc.State != tables.Relayed
		return rc.MayResend && hasFailed == r.Bounced && r.Relay.Selects(m, rc) && passesFilter(t, r, m, rc)
	case r.Bounced:
		return rc.IsBounced() && passesFilter(t, r, m, rc)
	}
	return rc.InSafetyNet() && passesFilter(t, r, m, rc)
}

// passesFilter is like matches, but ignores the delivery's outcome.
func passesFilter(t tables.Tables, r *tables.Request, m *tables.Message, rc *tables.Recipient) bool {
	switch {
	case rc.Done < r.Start || rc.Done >= r.End:
		return false
	case r.Database != "" && !tables.SameName(r.Database, rc.Database):
		return false
	case len(r.IDs) > 0 && !slices.Contains(r.IDs, m.ID):
		return false
	case r.MessageID != "" && r.MessageID != m.Fields.MessageID:
		return false
	case r.Sender != "" && r.Sender != tables.SenderKey(m.Envelope.ReversePath) && r.Sender != tables.SenderKey(m.OriginalSender()):
		return false
	case !r.SelectsRecipient(t, rc):
		return false
	case r.OwnMail && m.Suspension != nil:
		// A helpdesk request must not release mail that an administrator has
		// suspended. The resubmission would do that, because it wouldn't be
		// suspended itself.
		return false
	case r.Activation != 0 && rc.Activation >= r.Activation:
		// r was created by an activation, to restore the mail that the newly
		// active copy is missing. Activations are numbered in order, and each
		// delivery records the number that was current. This delivery was made
		// during or after r's activation, so it isn't missing.
		return false
	}
	return true
}
