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

// "mailraft track" also finds mail that was rejected, so that an operator can tell a sender why it did not arrive.
// Attempts are counted in one record for each hour, client and sender. These limits keep a flood of attempts
// from displacing the records of accepted mail.
const (
	rejectedClientsMax    = 10_000 // clients with records of their own in one hour; all others share one
	rejectedSendersMax    = 20     // senders of a client with a record of their own; all others share one
	rejectedFurtherMax    = 3000   // records in one hour for the second and later senders of all clients
	rejectedRecipientsMax = 30     // recipients in a record; all others are counted together, without an address
	rejectedCrowd         = 1000   // with more records than this, crowdRecipientsMax applies instead, to save memory
	crowdRecipientsMax    = 3
)

// If there are too many clients or senders, the further ones share a record with these addresses.
const (
	otherClients = "other clients"
	otherSenders = "other senders"
)

// Rejection is mail that was rejected. Empty fields of the envelope are unknown.
type Rejection struct {
	Client   mail.Trace
	Envelope mail.Envelope
	Reply    string
}

// rejections has one record for each client and sender whose mail was rejected in the present hour.
type rejections struct {
	self mail.MemberID

	writing sync.Mutex // held while records are encoded and written, so that none replaces a newer one

	mu      sync.Mutex // guards the fields below; SMTP sessions wait for it
	hour    mail.Time
	count   uint64                // records that were created, for their IDs
	records map[origin]*rejection // also those of earlier hours that must still be written
	senders map[string]int        // number of records in the present hour, by the address of the client
	further int                   // records in the present hour that are not the first one of their client
}

// origin identifies the attempts that are counted in one record.
type origin struct {
	hour           mail.Time
	client, sender string
}

// rejection is the record of an origin.
// It has the form of a message, so that a search treats both alike: Accepted is the time of the first attempt,
// Finished that of the last one, and Primary the member that has rejected them.
type rejection struct {
	message tables.Message
	changed bool // since it was written
}

// Reject counts rejected mail in memory, so that an SMTP reply never waits for the disk. Run and Close
// write the records.
func (t *Tracker) Reject(now mail.Time, x Rejection) {
	r := &t.rejected
	r.mu.Lock()
	defer r.mu.Unlock()
	if hour := hourOf(now); hour != r.hour {
		r.beginHour(hour)
	}
	record := r.recordOf(now, &x)
	record.add(now, x, len(r.records))
}

func hourOf(t mail.Time) mail.Time { return t.Truncate(time.Hour) }

// beginHour forgets the records that are written, so that all clients get new ones. The caller must hold mu.
func (r *rejections) beginHour(hour mail.Time) {
	maps.DeleteFunc(r.records, func(_ origin, c *rejection) bool { return !c.changed })
	r.hour, r.senders, r.further = hour, map[string]int{}, 0
}

// recordOf returns the record in which attempts are counted. If there are too many clients or senders, it replaces
// those of x by otherClients and otherSenders. The caller must hold mu.
func (r *rejections) recordOf(now mail.Time, x *Rejection) *rejection {
	if c := r.find(x); c != nil {
		return c
	}

	switch senders := r.senders[x.Client.Address]; {
	case senders == 0 && len(r.senders) >= rejectedClientsMax:
		x.Client, x.Envelope.ReversePath = mail.Trace{Address: otherClients}, otherSenders
	case senders >= rejectedSendersMax, senders > 0 && r.further >= rejectedFurtherMax:
		x.Envelope.ReversePath = otherSenders
	}
	if c := r.find(x); c != nil {
		return c
	}

	r.count++
	return r.addRecord(tables.Message{
		ID:       rejectionID(now, r.self, r.count),
		Accepted: now,
		Status:   tables.StatusAcknowledged,
		Primary:  r.self,
		Trace:    x.Client,
		Envelope: mail.Envelope{ReversePath: x.Envelope.ReversePath},
	})
}

// find returns the record of the present hour for the client and the sender of x, or nil. The caller must hold mu.
func (r *rejections) find(x *Rejection) *rejection {
	return r.records[origin{hour: r.hour, client: x.Client.Address, sender: x.Envelope.ReversePath}]
}

// addRecord adds a record of the present hour. The caller must hold mu.
func (r *rejections) addRecord(m tables.Message) *rejection {
	c := &rejection{message: m}
	r.records[origin{hour: r.hour, client: m.Trace.Address, sender: m.Envelope.ReversePath}] = c
	r.senders[m.Trace.Address]++
	if r.senders[m.Trace.Address] > 1 {
		r.further++
	}
	return c
}

// add adds an attempt to the record. records is the number of all records in memory.
func (rej *rejection) add(now mail.Time, x Rejection, records int) {
	rej.changed = true
	rej.message.Trace, rej.message.Finished = x.Client, now
	recipients, limit := x.Envelope.Recipients, rejectedRecipientsMax
	if len(recipients) == 0 {
		recipients = []string{""}
	}
	if records > rejectedCrowd {
		limit = crowdRecipientsMax
	}
	code, text, _ := strings.Cut(x.Reply, " ")
	number, _ := strconv.Atoi(code)
	for _, address := range recipients {
		r := rej.findRecipient(address, limit)
		r.Attempts++
		r.Done = now
		r.Reply = &mail.Reply{Code: number, Text: tables.Short(text)}
	}
}

// findRecipient returns the recipient for which an attempt counts, and adds it if it is new. If the record has limit
// recipients or more, attempts for all further ones count for the empty address.
func (rej *rejection) findRecipient(address string, limit int) *tables.Recipient {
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

// Values for the argument all of writeRejections and flush.
const changedRecords, allRecords = false, true

// writeRejections writes the records that have changed. With all, it also writes the others.
func (t *Tracker) writeRejections(all bool) error {
	r := &t.rejected
	var records []*rejection
	r.mu.Lock()
	for _, c := range r.records {
		if c.changed || all {
			records = append(records, c)
		}
	}
	r.mu.Unlock()
	for some := range slices.Chunk(records, batchMax) {
		if err := t.writeRecords(some); err != nil {
			return err
		}
	}
	return nil
}

// writeRecords writes some records. If tracking-hold-time is 0, it forgets all records instead.
// That parameter says how long records are kept, so 0 switches tracking off.
func (t *Tracker) writeRecords(some []*rejection) error {
	r := &t.rejected
	r.writing.Lock()
	defer r.writing.Unlock()

	p := t.State.Settings().Params
	if p.TrackingHoldTime == 0 {
		r.forget()
		return nil
	}

	var records []tracking.Record
	for _, c := range some {
		record, err := r.encode(c, p.TrackingSubjects)
		if err != nil {
			return err
		}
		records = append(records, record)
	}

	if err := t.Store.Write(records, nil); err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, c := range some {
			c.changed = true
		}
		return err
	}
	return nil
}

// forget removes all records from memory, so that they are not written again after they were deleted.
func (r *rejections) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.records)
	r.beginHour(r.hour)
}

// encode returns a record for the store. SMTP sessions wait for r.mu, so it is only held for one record at a time,
// and never during a write.
func (r *rejections) encode(c *rejection, subjects bool) (tracking.Record, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.changed = false
	return NewRecord(&c.message, subjects)
}

// resumeRejections loads the records of the last hour in which this member has rejected mail. So a restart within
// that hour continues to count in the same records.
func (t *Tracker) resumeRejections() error {
	r := &t.rejected
	r.records, r.senders = map[origin]*rejection{}, map[string]int{}

	var damaged error
	rejected := tracking.Query{Terms: [][]string{{termOutcome + tables.Rejected.String()}}}
	err := t.Store.Search(rejected, func(x tracking.Record) bool {
		hour := hourOf(x.ID.Time())
		if len(r.records) == 0 {
			r.hour = hour
		}
		if hour != r.hour {
			return false
		}
		var m *tables.Message
		if m, damaged = tables.DecodeMessage(x.ID, x.Body); damaged != nil {
			return false
		}
		r.addRecord(*m)
		return true
	})
	return errors.Join(err, damaged)
}

// rejectionID returns the ID of a record about rejected mail. The ID of a message contains a log index. Here that
// field has rejectionBit, which no real index reaches, then 24 bits of the member's ID and 24 bits of a counter. So
// the ID differs from those of all messages, and from those of other members.
func rejectionID(now mail.Time, self mail.MemberID, count uint64) mail.ID {
	const bits, mask = 24, 1<<24 - 1
	index := rejectionBit | (uint64(self)&mask)<<bits | count&mask
	return mail.NewID(now, index, math.MaxUint16)
}

const rejectionBit = 1 << 55

func isRejection(id mail.ID) bool { return id.Index()&rejectionBit != 0 }
