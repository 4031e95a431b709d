package tables

import (
	"iter"
	"time"

	"mailraft/internal/mail"
)

// MailCountsKept is how long the rows of MailCount are kept.
const MailCountsKept = 7 * 24 * time.Hour

// MailCount is the mail that one member has handled in one minute. The rows are replicated so that any
// member can show the rates of the whole cluster, including those of members that are down. A member that
// restarts within a minute writes two rows for that minute.
type MailCount struct {
	Minute    mail.Time `cbor:"1,keyasint"`           // when the minute began
	Nonce     uint32    `cbor:"2,keyasint"`           // random, so that the rows of a minute have different keys
	Accepted  uint64    `cbor:"3,keyasint,omitempty"` // it counts messages
	Rejected  uint64    `cbor:"4,keyasint,omitempty"` // it counts messages and recipients
	Delivered uint64    `cbor:"5,keyasint,omitempty"` // it counts recipients
	Deferred  uint64    `cbor:"6,keyasint,omitempty"` // it counts failed attempts
	Queue     int       `cbor:"7,keyasint,omitempty"` // active messages of the whole boundary at the end of the minute
	HasQueue  bool      `cbor:"8,keyasint,omitempty"` // false if the member did not know the length of the queue
}

func (c MailCount) key() Key { return Tab(tabMailCount).Time(c.Minute).U64(uint64(c.Nonce)) }

// MailCounts iterates over the rows of the minutes that began in [from, until), oldest first.
func (t Tables) MailCounts(from, until mail.Time) iter.Seq[MailCount] {
	return rowsBetween[MailCount](t, Tab(tabMailCount).Time(from), Tab(tabMailCount).Time(until))
}

// PutMailCount writes the row of a count.
func (t *Tx) PutMailCount(c MailCount) { t.Put(c.key(), c) }

// DeleteMailCount deletes the row of a count.
func (t *Tx) DeleteMailCount(c MailCount) { t.Delete(c.key()) }
