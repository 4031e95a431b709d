package tables

import (
	"iter"
	"time"

	"mailraft/internal/mail"
)

// MailCountRetention is how long MailCount rows are kept.
const MailCountRetention = 7 * 24 * time.Hour

// MailCount holds one member's mail statistics for one minute. The rows are
// replicated so that any member can report cluster-wide rates, including those
// of members that are down. A member that restarts may write two rows for the
// same minute.
type MailCount struct {
	Minute    mail.Time `cbor:"1,keyasint"`           // start of the minute
	Nonce     uint32    `cbor:"2,keyasint"`           // random; distinguishes rows for the same minute
	Accepted  uint64    `cbor:"3,keyasint,omitempty"` // messages
	Rejected  uint64    `cbor:"4,keyasint,omitempty"` // messages and recipients
	Delivered uint64    `cbor:"5,keyasint,omitempty"` // recipients
	Deferred  uint64    `cbor:"6,keyasint,omitempty"` // failed attempts
	Queue     int       `cbor:"7,keyasint,omitempty"` // active messages in the whole cluster at the end of the minute
	HasQueue  bool      `cbor:"8,keyasint,omitempty"` // false if the member didn't know the queue length
}

func (c MailCount) key() Key { return Tab(tabMailCount).Time(c.Minute).U64(uint64(c.Nonce)) }

// MailCounts iterates over the rows whose Minute is in [from, until), oldest first.
func (t Tables) MailCounts(from, until mail.Time) iter.Seq[MailCount] {
	return rowsBetween[MailCount](t, Tab(tabMailCount).Time(from), Tab(tabMailCount).Time(until))
}

// PutMailCount writes c.
func (t *Tx) PutMailCount(c MailCount) { t.Put(c.key(), c) }

// DeleteMailCount deletes the row with c's minute and nonce.
func (t *Tx) DeleteMailCount(c MailCount) { t.Delete(c.key()) }
