package tables

import (
	"iter"
	"slices"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Servers give the same reply codes for one bad message and for a blocked
// account, so the codes can't tell us whether mail is getting through. This file
// goes by outcomes instead: a next hop has stalled if several unrelated messages
// keep failing there, and no other has left since.

const (
	// MinStalledMessages is how many messages, to different recipients, must be
	// failing at a next hop.
	MinStalledMessages = 3
	// MinStalledDomains replaces it for directory.AnyMX, some of which are always dead.
	MinStalledDomains = 5
	// LongStall is how long a stall must last to be more than greylisting or a restart.
	LongStall = 15 * time.Minute
)

// HopRecord holds a next hop's recent outcomes. Only mail that has a sender
// counts as a Failure or a success, because a provider that refuses our senders
// may still accept the DSNs about their mail.
type HopRecord struct {
	NextHop directory.Addr `cbor:"1,keyasint,omitempty" format:"2"` // from Recipient.RecordedHop
	// Failures lists the first deferrals since any member's last success.
	Failures []Failure `cbor:"2,keyasint,omitempty" format:"2"`
	// Members has an element for each member whose mail has been deferred here.
	Members []MemberRecord `cbor:"3,keyasint,omitempty" format:"2"`
	// WorkedAtOnce is the time of the latest success at a first attempt. It's only
	// kept up to date while a member has Failures.
	WorkedAtOnce mail.Time `cbor:"4,keyasint,omitempty" format:"2"`
	// LastShared is when a member last recovered from several failures, or a long
	// stall ended. Either suggests that the others' failures have the same cause.
	LastShared mail.Time `cbor:"7,keyasint,omitempty" format:"2"`
	StallEnded mail.Time `cbor:"5,keyasint,omitempty" format:"2"` // of the latest one that lasted LongStall
	Pruned     mail.Time `cbor:"6,keyasint,omitempty" format:"2"` // when outdated failures were last removed
}

// MemberRecord holds one member's outcomes at a next hop, which may refuse its
// address or credential while accepting the others'.
type MemberRecord struct {
	ID mail.MemberID `cbor:"1,keyasint,omitempty" format:"2"`
	// Failures lists the first deferrals of new mail since the member's last success.
	Failures []Failure `cbor:"2,keyasint,omitempty" format:"2"`
	// IsDeferring is set if any of its mail has been deferred since then.
	IsDeferring bool `cbor:"3,keyasint,omitempty" format:"2"`
	// Worked is when a success last cleared IsDeferring.
	Worked   mail.Time `cbor:"4,keyasint,omitempty" format:"2"`
	Deferred mail.Time `cbor:"5,keyasint,omitempty" format:"2"` // latest deferral of mail with a sender
}

// Failure identifies a deferred recipient. It may have left the queue since.
type Failure struct {
	ID     mail.ID   `cbor:"1,keyasint,omitzero" format:"2"`
	Index  int       `cbor:"2,keyasint,omitempty" format:"2"` // into the message's recipients
	Target uint64    `cbor:"3,keyasint,omitempty" format:"2"` // for counting: a hash of its address, or its MX domain
	At     mail.Time `cbor:"4,keyasint,omitempty" format:"2"`
	Origin mail.ID   `cbor:"5,keyasint,omitzero" format:"2"` // for counting: see OriginOf
}

// Member returns a member's element of h.Members, which it adds if necessary.
func (h *HopRecord) Member(id mail.MemberID) *MemberRecord {
	i := slices.IndexFunc(h.Members, func(m MemberRecord) bool { return m.ID == id })
	if i < 0 {
		i, h.Members = len(h.Members), append(h.Members, MemberRecord{ID: id})
	}
	return &h.Members[i]
}

// RecordedHop returns the next hop whose HopRecord covers r, or "" if r isn't
// relayed. A host that an administrator has named, such as mx:relay.example, is
// a next hop like any other.
func (r *Recipient) RecordedHop() directory.Addr {
	hop := directory.HopOf(r.Destination()).Key()
	if a, err := mail.ParseAddress(r.Address); err == nil && hop == directory.MXOf(directory.DomainKey(a.Domain)) {
		return directory.AnyMX
	}
	return hop
}

// HopRecords returns the key prefix of the records. They're local rows, which
// each member derives from the reports that it applies, so they don't depend on
// the cluster's format. No replicated row may depend on them.
func HopRecords() Key { return Key("lhop/") }

// HopRecord returns a next hop's record, which is empty if it has never deferred mail.
func (t Tables) HopRecord(nextHop directory.Addr) HopRecord {
	h, _ := load[HopRecord](t, HopRecords().Text(string(nextHop)))
	h.NextHop = nextHop
	return h
}

// AllHopRecords iterates over the records, including those of next hops that are no longer used.
func (t Tables) AllHopRecords() iter.Seq[HopRecord] { return Rows[HopRecord](t, HopRecords()) }

// PutHopRecord writes h.
func (t *Tx) PutHopRecord(h HopRecord) { t.Put(HopRecords().Text(string(h.NextHop)), h) }

// FailingReply returns the last reply for f's recipient, or nil if we're no longer
// trying to deliver it to nextHop.
func (t Tables) FailingReply(nextHop directory.Addr, f Failure) *mail.Reply {
	m, ok := t.Message(f.ID)
	if !ok || m.Suspension != nil || f.Index >= len(m.Recipients) {
		return nil
	}
	r := &m.Recipients[f.Index]
	if r.State != Pending || r.RecordedHop() != nextHop || t.Settings().Holds(m.LaneIn(r.Destination())) {
		return nil
	}
	return r.Reply
}

// Stall describes mail that keeps failing at a next hop.
type Stall struct {
	Member *Member // nil unless other members are getting through
	Since  mail.Time
	Reply  mail.Reply // the latest for one of the messages
}

// Stalls returns h's stalls, however brief so far. One that affects all members
// comes first.
func (t Tables) Stalls(h HopRecord) (stalls []Stall) {
	if failures, reply := t.stillFailing(h, h.Failures); failures != nil {
		stalls = append(stalls, Stall{Since: failures[len(failures)-1].At, Reply: reply})
	}

	for _, m := range t.Settings().Members {
		own := h.Member(m.ID)
		if failures, reply := t.stillFailing(h, own.Failures); failures != nil && h.singlesOut(own, failures) {
			stalls = append(stalls, Stall{Member: &m, Since: failures[0].At, Reply: reply})
		}
	}
	return stalls
}

// singlesOut reports whether a member's current failures are its own problem.
func (h *HopRecord) singlesOut(own *MemberRecord, failures []Failure) bool {
	switch since := failures[0].At; {
	case h.WorkedAtOnce < failures[1].At: // a total outage can overlap with one last success
		return false
	case h.LastShared < since:
		return true
	default:
		// With greylisting, or after an outage, its retries just come later than the others'.
		return own.Deferred > h.LastShared && own.Deferred.Sub(since) >= LongStall
	}
}

// stillFailing returns as many of the oldest current failures as it takes to
// make a stall, and the reply for the last one. It returns nil if there are too few.
func (t Tables) stillFailing(h HopRecord, failures []Failure) (current []Failure, _ mail.Reply) {
	for _, f := range failures {
		reply := t.FailingReply(h.NextHop, f)
		if reply == nil {
			continue
		}
		if current = append(current, f); len(current) == h.MinFailures() {
			return current, *reply
		}
	}
	return nil, mail.Reply{}
}

// MinFailures returns how many failures make a stall.
func (h *HopRecord) MinFailures() int {
	if h.NextHop == directory.AnyMX {
		return MinStalledDomains
	}
	return MinStalledMessages
}
