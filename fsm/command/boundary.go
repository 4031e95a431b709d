package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// These are the commands about the boundary as a whole: its creation, its time and parameters, and its recovery after a
// disaster. Package fsm applies them.

// Found creates the boundary. It is the first command of its log.
type Found struct {
	Boundary string        `cbor:"1,keyasint"` // a random text that identifies the boundary
	Name     string        `cbor:"2,keyasint"`
	CA       []byte        `cbor:"3,keyasint"` // certificate, DER
	CAKey    []byte        `cbor:"4,keyasint"` // sealed by package pki
	First    tables.Member `cbor:"5,keyasint"` // this member founds the boundary
	// Set are the initial parameters that differ from the defaults.
	Set map[string]string `cbor:"6,keyasint,omitempty"`
}

// TermStart is the first entry of a leader. Before the entry is applied, the leader grants no lease, which
// is the permission of a member to deliver mail for a few seconds.
type TermStart struct {
	Term   uint64        `cbor:"1,keyasint"`
	Leader mail.MemberID `cbor:"2,keyasint"`
	Nonce  uint64        `cbor:"3,keyasint,omitempty"` // random; see tables.Term
}

// Tick advances the time of the state machine, and records which content each member has. Content is not in the log, so
// Raft does not know which members could take over a message.
type Tick struct {
	Complete []Complete `cbor:"1,keyasint,omitempty"`
	Clocks   Clocks     `cbor:"2,keyasint,omitempty"`
}

// Clocks says whether the clocks of a majority have jumped far ahead of the common time.
type Clocks uint8

// The values of Clocks.
const (
	ClocksUnknown      Clocks = iota // the clocks do not agree
	ClocksSteady                     // they are not far ahead
	ClocksJumped                     // they are far ahead
	ClocksConfirmed                  // they are far ahead, and an administrator says that they are right
	ClocksStartedAhead               // they were more than a day ahead when the members started
)

// AreAhead reports whether the clocks are far ahead, and not confirmed.
func (c Clocks) AreAhead() bool { return c == ClocksJumped || c == ClocksStartedAhead }

// Complete reports that a member has stored all content of the messages that were
// created at or before Index.
type Complete struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Index  uint64        `cbor:"2,keyasint"`
	Commit uint64        `cbor:"3,keyasint,omitempty"` // highest log index that the member knows to be committed
	Starts uint64        `cbor:"4,keyasint,omitempty"` // how often its data directory was opened
	// Active is like Index, but only for messages that are still to be delivered. It
	// can be higher than Index.
	Active uint64 `cbor:"5,keyasint,omitempty"`
}

// Configure sets parameters by name, all or none. An empty value resets a parameter
// to its default.
type Configure struct {
	Set    map[string]string `cbor:"1,keyasint"`
	Reason string            `cbor:"2,keyasint,omitempty"`
}

// UseFormat allows entries of a newer format in the log, which every member must know. It replaces
// the schedule of an earlier UseFormat.
type UseFormat struct {
	Format uint64    `cbor:"1,keyasint"`
	At     mail.Time `cbor:"2,keyasint,omitempty"` // if set, the command only schedules the format for this time
}

// Rollback reports that a majority of the members continued with older disks, so that mail may be
// missing. Without From, an operator confirms the report.
//
// With Member, it reports only that this member's disk was reverted to the time From.
type Rollback struct {
	From   mail.Time `cbor:"1,keyasint,omitempty"` // the newest of the old disks is from this time
	By     string    `cbor:"2,keyasint,omitempty"`
	Reason string    `cbor:"3,keyasint,omitempty"`

	Member   mail.MemberID `cbor:"4,keyasint,omitempty"`
	RevertID uint64        `cbor:"5,keyasint,omitempty"` // the same in every report of one revert
}

// MailCounts records how much mail a member has handled in some minutes.
type MailCounts struct {
	Counts []tables.MailCount `cbor:"1,keyasint"` // at most MailCountsMax
}

// MailCountsMax limits the counts of one entry.
const MailCountsMax = 300

// Mark asks every member for the hash of its state at this entry, so that the states can be compared.
type Mark struct{}

// Recover continues a boundary that has lost the majority of its members for good.
// The boundary gets a new generation with the state of the survivor, which is the
// only voter. The command is never proposed: an operator writes it into the log of the
// stopped survivor, after a configuration with that member alone.
type Recover struct {
	Generation   uint64        `cbor:"1,keyasint"` // the boundary continues with this generation
	Survivor     mail.MemberID `cbor:"2,keyasint"`
	CertainIndex uint64        `cbor:"3,keyasint"` // entries up to this index were known to be committed
	By           string        `cbor:"4,keyasint,omitempty"`
	Reason       string        `cbor:"5,keyasint,omitempty"`
	Nonce        uint64        `cbor:"6,keyasint,omitempty"` // random; see tables.Term
	Config       []byte        `cbor:"7,keyasint,omitempty"` // encoded raft.Configuration before the recovery
	LastIndex    uint64        `cbor:"8,keyasint,omitempty"` // last log entry before the recovery
}

// Refound creates another boundary from the state in a backup. The new boundary has
// its own identity and CA, and one member, which has the content. Like Recover, the
// command is written into the log of that member, before its first start and after a
// configuration with that member alone.
type Refound struct {
	Boundary string        `cbor:"1,keyasint"`           // a random text that identifies the new boundary
	Name     string        `cbor:"2,keyasint,omitempty"` // empty: keep the name
	CA       []byte        `cbor:"3,keyasint"`           // certificate, DER
	CAKey    []byte        `cbor:"4,keyasint"`           // sealed by package pki
	First    tables.Member `cbor:"5,keyasint"`           // this member founds the new boundary
	Index    uint64        `cbor:"6,keyasint"`           // the backup ends with this log entry
	By       string        `cbor:"7,keyasint,omitempty"`
	Reason   string        `cbor:"8,keyasint,omitempty"`
	Nonce    uint64        `cbor:"9,keyasint,omitempty"` // random; see tables.Term
}
