package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// These commands apply to the cluster as a whole. They cover its creation,
// time, parameters and disaster recovery. Package fsm handles them.

// Found creates (founds) the cluster. It's the first command in the log.
type Found struct {
	Boundary string        `cbor:"1,keyasint"` // random cluster ID
	Name     string        `cbor:"2,keyasint"`
	CA       []byte        `cbor:"3,keyasint"` // DER certificate
	CAKey    []byte        `cbor:"4,keyasint"` // private key, encrypted by package pki
	First    tables.Member `cbor:"5,keyasint"` // the initial member
	// Set holds the initial parameters that differ from the defaults.
	Set map[string]string `cbor:"6,keyasint,omitempty"`
	// AwaitsSettings makes the cluster wait for a SettingsFile command before
	// it accepts mail.
	AwaitsSettings bool `cbor:"85,keyasint,omitempty"`
	// Format is the log entry format that the cluster starts in. Zero means 1.
	Format uint64 `cbor:"7,keyasint,omitempty" format:"2"`
}

// TermStart is a new leader's first command. Until it has been applied, the
// leader doesn't grant any leases.
type TermStart struct {
	Term   uint64        `cbor:"1,keyasint"`
	Leader mail.MemberID `cbor:"2,keyasint"`
	Nonce  uint64        `cbor:"3,keyasint,omitempty"`
}

// Tick advances the state machine's time and records how much content each
// member has. Message content isn't stored in the log, so Raft alone can't tell
// which members could take over a message.
type Tick struct {
	Complete []Complete `cbor:"1,keyasint,omitempty"`
	Clocks   Clocks     `cbor:"2,keyasint,omitempty"`
}

// Clocks indicates whether a majority of the members' clocks have jumped far
// ahead of the time in the log. Following such a jump would make all mail look
// old, so the log's time waits for an hour, or for an administrator to confirm
// it (see fsm/time.go).
type Clocks uint8

// Clock states reported in a Tick.
const (
	ClocksUnknown   Clocks = iota // no agreement
	ClocksSteady                  // not far ahead
	ClocksJumped                  // far ahead
	ClocksConfirmed               // far ahead, but confirmed as correct by an administrator
	// ClocksStartedAhead is like ClocksJumped, but the clocks were already more
	// than a day ahead when the members started. The hosts may have booted with
	// the wrong time, so expiry is also postponed once the log's time follows
	// them.
	ClocksStartedAhead
)

// AreAhead reports whether the clocks are far ahead and haven't been confirmed.
func (c Clocks) AreAhead() bool { return c == ClocksJumped || c == ClocksStartedAhead }

// Complete is a member's progress report. The member has the content of every
// message created at or before log index Index. The cluster remembers Commit so
// that it can tell if the member comes back with an older disk.
type Complete struct {
	Member mail.MemberID `cbor:"1,keyasint"`
	Index  uint64        `cbor:"2,keyasint"`
	Commit uint64        `cbor:"3,keyasint,omitempty"` // highest log index it knows is committed
	Starts uint64        `cbor:"4,keyasint,omitempty"` // times its data directory has been opened
	// Active is like Index, but only covers messages that still need to be
	// delivered, so it may be higher.
	Active uint64 `cbor:"5,keyasint,omitempty"`
}

// Configure atomically sets parameters by name. An empty value resets a
// parameter to its default.
type Configure struct {
	Set    map[string]string `cbor:"1,keyasint"`
	Reason string            `cbor:"2,keyasint,omitempty"`
}

// UseFormat completes a rolling upgrade by allowing log entries in a newer
// format, which every member must support. The leader first schedules the
// change by setting At, and proposes the command again without At when that
// time comes. Each UseFormat cancels any earlier schedule.
type UseFormat struct {
	Format uint64    `cbor:"1,keyasint"`
	At     mail.Time `cbor:"2,keyasint,omitempty"` // if set, only schedule the change
}

// Rollback reports that disks were reverted to an older state, such as a VM
// snapshot. It has three forms:
//
//   - With Member set, only that member's disk was reverted, to the time From.
//   - With From set but not Member, a majority of members have resumed from
//     older disks, so mail may be missing.
//   - With neither, an administrator acknowledges the warning that mail may be
//     missing.
type Rollback struct {
	From   mail.Time `cbor:"1,keyasint,omitempty"` // time of the old disk's state, or of the newest if there are several
	By     string    `cbor:"2,keyasint,omitempty"`
	Reason string    `cbor:"3,keyasint,omitempty"`

	Member   mail.MemberID `cbor:"4,keyasint,omitempty"`
	RevertID uint64        `cbor:"5,keyasint,omitempty"` // shared by all reports of the same revert
}

// MailCounts records how much mail a member handled, minute by minute, so that
// any member can show rates for the whole cluster.
type MailCounts struct {
	Counts []tables.MailCount `cbor:"1,keyasint"` // at most MaxMailCounts
}

// MaxMailCounts is the maximum number of counts in a MailCounts command.
const MaxMailCounts = 300

// Mark makes every member hash its state at this entry, so that the states can
// be compared.
type Mark struct{}

// Recover continues a cluster that has permanently lost a majority of its
// members. It starts a new generation from the survivor's state, with the
// survivor as the only voter.
//
// Recover is never proposed through Raft. It's written directly to the stopped
// survivor's log, after a Raft configuration entry that makes it the only
// voter.
type Recover struct {
	Generation uint64        `cbor:"1,keyasint"` // the new generation number; each recovery increments it
	Survivor   mail.MemberID `cbor:"2,keyasint"`
	// CertainIndex is the last index known to be committed. It's only for the
	// record, since later entries are kept too.
	CertainIndex uint64 `cbor:"3,keyasint"`
	By           string `cbor:"4,keyasint,omitempty"`
	Reason       string `cbor:"5,keyasint,omitempty"`
	Nonce        uint64 `cbor:"6,keyasint,omitempty"`
	// Config is the encoded raft.Configuration from before the recovery. The
	// survivor uses it to find the old voters, who may still have a quorum.
	Config []byte `cbor:"7,keyasint,omitempty"`
	// LastIndex is the last log index before the recovery. The configuration
	// entry follows it, and begins a new Raft term identified by Nonce.
	LastIndex uint64 `cbor:"8,keyasint,omitempty"`
}

// Refound creates a new cluster from the state in a backup. The cluster gets
// its own ID and CA, and a single member that holds the content.
//
// Like Recover, it's written directly to that member's log, before the member
// first starts, and after an entry that makes it the only voter.
type Refound struct {
	Boundary string        `cbor:"1,keyasint"`           // random ID for the new cluster
	Name     string        `cbor:"2,keyasint,omitempty"` // empty keeps the old name
	CA       []byte        `cbor:"3,keyasint"`           // DER certificate
	CAKey    []byte        `cbor:"4,keyasint"`           // private key, encrypted by package pki
	First    tables.Member `cbor:"5,keyasint"`           // the initial member
	Index    uint64        `cbor:"6,keyasint"`           // last log index in the backup
	By       string        `cbor:"7,keyasint,omitempty"`
	Reason   string        `cbor:"8,keyasint,omitempty"`
	Nonce    uint64        `cbor:"9,keyasint,omitempty"`
}
