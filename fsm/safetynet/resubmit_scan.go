package safetynet

import (
	"bytes"
	"slices"
	"strings"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The scan finds the deliveries that a resubmit request must send again. A delivery is the arrival of one message in one
// mailbox. The scan goes through the index of the Safety Net, which lists the deliveries that can still be repeated: one
// mailbox database after the other, each in order of delivery time. A request with a Message-ID goes through the index of
// Message-IDs instead, and a request with queue ids through its own list.
//
// One log entry scans only a little. Request.Cursor is the last key that the scan has passed, and it moves
// in the entry that creates the new messages, so a crash neither skips nor repeats a delivery.

// foundMessage is a message that the scan has found. Deliveries of one message that
// are neighbours in the index are resubmitted together.
type foundMessage struct {
	id         mail.ID
	recipients []int // positions of the recipients whose deliveries were found; nil stands for all recipients
}

// appendDelivery adds a delivery to the last message found, or as a new one.
func appendDelivery(found []foundMessage, d tables.Delivery) []foundMessage {
	if n := len(found); n > 0 && found[n-1].id == d.ID {
		found[n-1].recipients = append(found[n-1].recipients, d.Recipient)
		return found
	}
	return append(found, foundMessage{id: d.ID, recipients: []int{d.Recipient}})
}

// nextDeliveries continues the scan by up to limit deliveries, and moves the cursor. It exceeds the limit only to
// complete the deliveries of the last message. At the end of the scan it sets r.Scanned.
func nextDeliveries(t tables.Tables, r *tables.Request, limit int) []foundMessage {
	switch {
	case len(r.IDs) > 0:
		return nextByID(t, r, limit)
	case r.MessageID != "":
		return nextByMessageID(t, r, limit)
	}

	var found []foundMessage
	start := indexOf(r)
	if r.Cursor != nil {
		start = tables.KeyAfter(r.Cursor)
	}

	// database is not a name, but the prefix that all index keys of one database share.
	database := nextDatabase(t, r, start)
	for database != nil && limit > 0 {
		from, to := tables.DeliveredBetween(database, r.Start, r.End)
		if bytes.Compare(start, from) > 0 {
			from = start
		}

		for k := range t.Scan(from, to) {
			d := tables.DeliveryOf(k)
			if limit <= 0 && d.ID != found[len(found)-1].id { // the limit is reached, and the last message is complete
				return found
			}
			found = appendDelivery(found, d)
			r.Cursor = slices.Clone(k)
			limit--
		}

		// Continue with the next database.
		start = database.End()
		r.Cursor = start // no key is equal to it, so none is skipped
		database = nextDatabase(t, r, start)
		limit-- // a database without deliveries costs a lookup, too
	}

	r.Scanned = database == nil
	return found
}

// indexOf returns the index that a request scans. Returned mail has its own index, so that it never counts as delivered.
func indexOf(r *tables.Request) tables.Key {
	if r.Returned {
		return tables.Tab(tables.TabReturned)
	}
	return tables.Tab(tables.TabSafetyNet)
}

// nextByID is nextDeliveries for a request with queue ids. Its cursor is the last id that the scan has passed.
func nextByID(t tables.Tables, r *tables.Request, limit int) (found []foundMessage) {
	for _, id := range r.IDs {
		if bytes.Compare(id[:], r.Cursor) <= 0 {
			continue
		}
		if len(found) == limit {
			return found
		}

		if _, ok := t.Message(id); ok {
			found = append(found, foundMessage{id: id})
		}
		r.Cursor = id[:]
	}
	r.Scanned = true
	return found
}

// nextByMessageID is nextDeliveries for a request with a Message-ID. The index has
// one key for each message, so all its recipients are found at once.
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
		found = append(found, foundMessage{id: tables.LastID(k)})
		r.Cursor = slices.Clone(k)
	}
	r.Scanned = true
	return found
}

// nextDatabase returns the index prefix of the first database at or after start
// that the request asks for, or nil if there is none.
func nextDatabase(t tables.Tables, r *tables.Request, start tables.Key) tables.Key {
	if r.Database != "" {
		prefix := indexOf(r).Str(strings.ToLower(r.Database))
		if bytes.Compare(start, prefix.End()) >= 0 {
			return nil
		}
		return prefix
	}
	for k := range t.Scan(start, indexOf(r).End()) {
		nameEnd := 2 + bytes.IndexByte(k[2:], 0) // after the two bytes of the table, the name ends with a zero byte
		return slices.Clone(k[:nameEnd+1])
	}
	return nil
}

// ScanProgress counts the deliveries in the request's interval that the scan has
// passed, and those ahead of it, whether the request asks for them or not. It
// returns false if there are more than limit, if the scan is finished, or if the
// request names its messages and therefore has no interval to go through.
func ScanProgress(t tables.Tables, r *tables.Request, limit int) (passed, ahead int, ok bool) {
	if r.Scanned || r.NamesMessages() {
		return 0, 0, false
	}

	database := nextDatabase(t, r, indexOf(r))
	for database != nil {
		for k := range t.Scan(tables.DeliveredBetween(database, r.Start, r.End)) {
			switch {
			case passed+ahead == limit:
				return 0, 0, false
			case bytes.Compare(k, r.Cursor) <= 0:
				passed++
			default:
				ahead++
			}
		}
		database = nextDatabase(t, r, database.End())
	}
	return passed, ahead, true
}

// isAhead reports whether the scan has not reached the delivery of a message to its i-th recipient yet.
func isAhead(r *tables.Request, m *tables.Message, i int) bool {
	switch {
	case r.Scanned:
		return false
	case r.Cursor == nil: // the scan has not begun
		return true
	}

	k := indexOf(r).Bytes(m.DeliverySuffix(i))
	switch {
	case len(r.IDs) > 0:
		k = m.ID[:]
	case r.MessageID != "":
		k = tables.MessageIDPrefix(r.MessageID).Id(m.ID)
	}
	return bytes.Compare(k, r.Cursor) > 0
}

// matches reports whether the request asks for the delivery of a message to its
// i-th recipient.
func matches(t tables.Tables, r *tables.Request, m *tables.Message, i int) bool {
	if i >= len(m.Recipients) {
		return false
	}

	rc := &m.Recipients[i]
	switch {
	case r.Returned && !rc.IsReturned():
		return false
	case !r.Returned && !rc.Held(): // the recipient is not in the Safety Net, for example because its delivery has expired
		return false
	}
	return passesFilter(t, r, m, rc)
}

// passesFilter is like matches, but ignores the outcome of the delivery.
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
	case r.Sender != "" && r.Sender != tables.SenderKey(m.Envelope.ReversePath):
		return false
	case !r.SelectsRecipient(t, rc):
		return false
	case r.OwnMail && m.Suspension != nil:
		// The new message would not be suspended, so a helpdesk could release mail that an administrator holds back.
		return false
	case r.Activation != 0 && rc.Activation >= r.Activation:
		// The request was made when another copy of the database became active, and has the number of that
		// activation. The delivery went to that copy or to a later one, so the copy does not lack it.
		return false
	}
	return true
}
