package tracker

import (
	"errors"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/tracking"
)

// Rejected mail is tracked too, so that an operator can use "mailraft track" to
// tell a sender why a message didn't arrive. Attempts are aggregated into one
// record per hour, client and sender. The following limits keep a flood of
// rejections from displacing the records of accepted mail.
const (
	maxRejectedClients    = 10_000 // clients per hour; any others share one record
	maxRejectedSenders    = 20     // senders per client and hour; any others share one record
	maxExtraRecords       = 3000   // records per hour beyond each client's first, across all clients
	maxRejectedRecipients = 30     // recipients per record; any others are counted without an address
	floodThreshold        = 1000   // above this many records, maxFloodRecipients applies instead, to save memory
	maxFloodRecipients    = 3
)

// Placeholder addresses for the shared records that count clients and senders
// beyond the limits.
const (
	otherClients = "other clients"
	otherSenders = "other senders"
)

// Rejection describes a rejected attempt to send mail. Envelope fields are
// empty if they aren't known.
type Rejection struct {
	Client   mail.Trace
	Envelope mail.Envelope
	Reply    string
}

// rejections aggregates the current hour's rejected mail in memory.
type rejections struct {
	self mail.MemberID

	writeMu sync.Mutex // held across encoding and writing, so a stale record can't overwrite a newer one

	mu               sync.Mutex // guards the fields below; hold it briefly, since SMTP sessions block on it
	hour             mail.Time
	count            uint64                            // records created since startup, used with the time to generate IDs
	records          map[rejectionKey]*rejectionRecord // may include unwritten records from earlier hours
	recordsPerClient map[string]int                    // this hour's record count (one per sender), by client address
	extraRecords     int                               // this hour's records beyond each client's first
}

// rejectionKey identifies the attempts that share a record.
type rejectionKey struct {
	hour           mail.Time
	client, sender string
}

// rejectionRecord aggregates the attempts for one rejectionKey. It's
// represented as a message, so that searches can treat it like any other
// record. Accepted and Finished are the times of the first and last attempts,
// and Primary is the member that rejected them.
type rejectionRecord struct {
	message tables.Message
	dirty   bool // changed since it was last written
}

// Reject records a rejected attempt. It only updates memory, so SMTP replies
// never wait for the disk. The records are written later by [Tracker.Run] or
// [Tracker.Close], or before a search.
func (t *Tracker) Reject(now mail.Time, x Rejection) {
	r := &t.rejected
	r.mu.Lock()
	defer r.mu.Unlock()
	if hour := hourOf(now); hour != r.hour {
		r.beginHour(hour)
	}
	record := r.ensureRecord(now, &x)
	record.add(now, x, len(r.records))
}

func hourOf(t mail.Time) mail.Time { return t.Truncate(time.Hour) }

// beginHour starts a new aggregation period. It resets the limits and drops the
// records that have already been written. r.mu must be held.
func (r *rejections) beginHour(hour mail.Time) {
	maps.DeleteFunc(r.records, func(_ rejectionKey, rec *rejectionRecord) bool { return !rec.dirty })
	r.hour, r.recordsPerClient, r.extraRecords = hour, map[string]int{}, 0
}

// ensureRecord returns the record that should count x, creating it if
// necessary. If a limit has been reached, it replaces x's client or sender with
// a placeholder. r.mu must be held.
func (r *rejections) ensureRecord(now mail.Time, x *Rejection) *rejectionRecord {
	if rec := r.lookup(x); rec != nil {
		return rec
	}

	switch clientRecords := r.recordsPerClient[x.Client.Address]; {
	case clientRecords == 0 && len(r.recordsPerClient) >= maxRejectedClients:
		x.Client, x.Envelope.ReversePath = mail.Trace{Address: otherClients}, otherSenders
	case clientRecords >= maxRejectedSenders, clientRecords > 0 && r.extraRecords >= maxExtraRecords:
		x.Envelope.ReversePath = otherSenders
	}
	if rec := r.lookup(x); rec != nil {
		return rec
	}

	r.count++
	return r.addRecord(tables.Message{
		ID:       rejectionID(now, r.self, r.count),
		Accepted: now,
		// A final status keeps the record from looking like queued mail.
		Status:   tables.StatusAcknowledged,
		Primary:  r.self,
		Trace:    x.Client,
		Envelope: mail.Envelope{ReversePath: x.Envelope.ReversePath},
	})
}

// lookup returns the current hour's record for x's client and sender, or nil.
// r.mu must be held.
func (r *rejections) lookup(x *Rejection) *rejectionRecord {
	return r.records[rejectionKey{hour: r.hour, client: x.Client.Address, sender: x.Envelope.ReversePath}]
}

// addRecord adds m as a record for the current hour. r.mu must be held.
func (r *rejections) addRecord(m tables.Message) *rejectionRecord {
	rec := &rejectionRecord{message: m}
	r.records[rejectionKey{hour: r.hour, client: m.Trace.Address, sender: m.Envelope.ReversePath}] = rec
	r.recordsPerClient[m.Trace.Address]++
	if r.recordsPerClient[m.Trace.Address] > 1 {
		r.extraRecords++
	}
	return rec
}

// add counts an attempt in the record. records is the total number of records
// in memory, which determines the recipient limit.
func (rej *rejectionRecord) add(now mail.Time, x Rejection, records int) {
	rej.dirty = true
	rej.message.Trace, rej.message.Finished = x.Client, now
	recipients, limit := x.Envelope.Recipients, maxRejectedRecipients
	if len(recipients) == 0 {
		// The attempt was rejected before any recipient was known. Count it
		// under the empty address.
		recipients = []string{""}
	}
	if records > floodThreshold {
		limit = maxFloodRecipients
	}
	code, text, _ := strings.Cut(x.Reply, " ")
	number, _ := strconv.Atoi(code)
	for _, address := range recipients {
		r := rej.ensureRecipient(address, limit)
		r.Attempts++
		r.Done = now
		r.Reply = &mail.Reply{Code: number, Text: tables.Sanitize(text)}
	}
}

// ensureRecipient returns the entry for address, adding it if necessary. Once
// the record has limit entries, all new addresses share an entry with an empty
// address.
func (rej *rejectionRecord) ensureRecipient(address string, limit int) *tables.Recipient {
	all := rej.message.Recipients
	isSame := func(r tables.Recipient) bool { return r.Address == address }
	if len(all) >= limit && !slices.ContainsFunc(all, isSame) {
		address = ""
	}
	i := slices.IndexFunc(all, isSame)
	if i < 0 {
		i = len(all)
		rej.message.Recipients = append(all, tables.Recipient{Address: address, State: tables.Rejected})
	}
	return &rej.message.Recipients[i]
}

// Values for the all argument of writeRejections and flush. allRecords is used
// after a corrupt store has been reset.
const dirtyRecords, allRecords = false, true

// writeRejections writes the modified rejection records to the store, or every
// one in memory if all is set.
func (t *Tracker) writeRejections(all bool) error {
	r := &t.rejected
	var records []*rejectionRecord
	r.mu.Lock()
	for _, rec := range r.records {
		if rec.dirty || all {
			records = append(records, rec)
		}
	}
	r.mu.Unlock()
	for batch := range slices.Chunk(records, maxBatch) {
		if err := t.writeRejectionBatch(batch); err != nil {
			return err
		}
	}
	return nil
}

// writeRejectionBatch writes one batch of rejection records. If the write
// fails, they're marked dirty again so that it will be retried. If tracking is
// disabled (tracking-hold-time is 0), it discards all rejection records from
// memory instead.
func (t *Tracker) writeRejectionBatch(batch []*rejectionRecord) error {
	r := &t.rejected
	r.writeMu.Lock()
	defer r.writeMu.Unlock()

	p := t.State.Settings().Params
	if p.TrackingHoldTime == 0 {
		r.discardAll()
		return nil
	}

	var records []tracking.Record
	for _, rec := range batch {
		record, err := r.encode(rec, p.TrackingSubjects)
		if err != nil {
			return err
		}
		records = append(records, record)
	}

	if err := t.Store.Write(records, nil /* position */); err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, rec := range batch {
			rec.dirty = true
		}
		return err
	}
	return nil
}

// discardAll drops all records from memory, so that they aren't written back
// after being deleted from the store.
func (r *rejections) discardAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.records)
	r.beginHour(r.hour)
}

// encode marks rec as clean and returns its stored form. It locks r.mu for just
// this one record, because SMTP sessions would otherwise block for a whole
// batch or a disk write.
func (r *rejections) encode(rec *rejectionRecord, subjects bool) (tracking.Record, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rec.dirty = false
	return NewRecord(&rec.message, subjects)
}

// resumeRejections loads the records for the latest hour that has any
// rejections, so that a member restarted within that hour keeps adding to the
// same records.
func (t *Tracker) resumeRejections() error {
	r := &t.rejected
	r.records, r.recordsPerClient = map[rejectionKey]*rejectionRecord{}, map[string]int{}

	var decodeErr error
	rejected := tracking.Query{Terms: [][]string{{termOutcome + tables.Rejected.String()}}}
	err := t.Store.Search(rejected, func(x tracking.Record) bool {
		// Records arrive newest first, so the first one determines the hour.
		hour := hourOf(x.ID.Time())
		if len(r.records) == 0 {
			r.hour = hour
		}
		if hour != r.hour {
			return false
		}
		var m *tables.Message
		if m, decodeErr = tables.DecodeMessage(x.ID, x.Body); decodeErr != nil {
			return false
		}
		r.addRecord(*m)
		return true
	})
	return errors.Join(err, decodeErr)
}

// rejectionID returns the ID for a rejection record. A message's ID consists of
// a time and the index of the log entry that created it. Rejected mail has no
// log entry, so we make up an index from rejectionBit, 24 bits of the member's
// ID and 24 bits of count.
//
// Real log indexes never reach rejectionBit, so the ID can't collide with a
// message's, and the member bits separate it from other members' records.
func rejectionID(now mail.Time, self mail.MemberID, count uint64) mail.ID {
	const bits, mask = 24, 1<<24 - 1
	index := rejectionBit | (uint64(self)&mask)<<bits | count&mask
	// The last argument normally numbers the messages created by one log entry.
	// All rejection records use the same value.
	return mail.NewID(now, index, math.MaxUint16)
}

const rejectionBit = 1 << 55

func isRejection(id mail.ID) bool { return id.Index()&rejectionBit != 0 }
