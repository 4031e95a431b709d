package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// These commands manage mailbox databases. Package failover handles them.

// DatabaseChange changes a mailbox database or its copies.
type DatabaseChange struct {
	// Op is one of:
	//
	//   - put: create the database if necessary, and add or replace the listed
	//     copies without affecting the others. It's the only operation that
	//     changes a database's settings.
	//   - remove: delete the database.
	//   - report: record the results of a replication run.
	//   - catch-up: start the first phase of a switchover, in which replication
	//     clears its backlog while users carry on. Copies is unused.
	//   - switchover: start the second phase, in which users are locked out for
	//     a final sync. Copies is unused, since a separate Activate names the
	//     new active copy.
	//   - shutdown, boot: record that the server of the one listed copy is
	//     going down or is back.
	//   - suspend-activation, resume-activation: exclude the listed copies from
	//     automatic failover, or allow it again. An empty list means the whole
	//     database.
	Op     ops.Op        `cbor:"1,keyasint"`
	Name   string        `cbor:"2,keyasint"`
	Copies []tables.Copy `cbor:"3,keyasint,omitempty"`
	By     string        `cbor:"4,keyasint,omitempty"` // suspend-activation stores By and Reason
	Reason string        `cbor:"5,keyasint,omitempty"`

	// Fields for ops.Put. A nil setting is left unchanged. Verify makes members
	// ask the mailbox server whether a recipient exists. TestMailbox receives a
	// test message when a copy seems unable to store mail.
	Verify       *bool    `cbor:"6,keyasint,omitempty"`
	TestMailbox  *string  `cbor:"11,keyasint,omitempty"`
	RemoveCopies []string `cbor:"12,keyasint,omitempty"`
	IfVersion    uint64   `cbor:"40,keyasint,omitempty"` // the database's version; see Directory.IfVersion

	// Vacate marks a suspend-activation as part of the server's maintenance.
	// Ending the maintenance lifts such suspensions, but not those that an
	// administrator set manually.
	Vacate bool `cbor:"16,keyasint,omitempty"`

	// Fields for ops.Report, which describes a mailbox replication run. Copies
	// lists the copies that the run updated. Each one's DataThrough is the
	// run's start time.
	From     string                 `cbor:"13,keyasint,omitempty"` // source copy; empty means the active one
	Failures int                    `cbor:"14,keyasint,omitempty"` // number of mailboxes that failed to replicate
	Failed   []tables.FailedMailbox `cbor:"15,keyasint,omitempty"` // the first few of those mailboxes
	// Run holds the run's other findings, such as damage to the copy or the
	// progress of its initial sync.
	Run tables.RunState `cbor:"20,keyasint,omitempty"`
	// Quarantine describes mail that replication has set aside because it can't
	// tell whether the mail was lost or deleted. Nil normally clears the stored
	// value (see recordQuarantine in package failover).
	Quarantine *tables.Quarantine `cbor:"25,keyasint,omitempty"`
	// Unreplicated describes mailboxes that exist on only one copy. A copy that
	// isn't listed keeps its previous value.
	Unreplicated []tables.Unreplicated `cbor:"26,keyasint,omitempty"`
	// Exceptions describes mailboxes that are behind the rest. If it's set, the
	// DataThrough times in Copies apply only to the mailboxes in Healthy.
	// HealthyDigest is a hash of that set, and Healthy is omitted if the same
	// set is already stored.
	Exceptions    *tables.Exceptions `cbor:"22,keyasint,omitempty"`
	Healthy       tables.NameSet     `cbor:"23,keyasint,omitempty"`
	HealthyDigest uint64             `cbor:"24,keyasint,omitempty"`
	// Compared lists the mailboxes found to be identical on both copies. It's
	// only set if the run was made for a switchover.
	Compared *tables.Compared `cbor:"27,keyasint,omitempty"`

	// Wait is the time limit for the phase that ops.CatchUp or ops.Switchover
	// starts. Zero cancels the phase instead, and Reason says why.
	Wait mail.Duration `cbor:"21,keyasint,omitempty"`
}

// Activate makes a different copy of a database the active one, under a new
// activation number. The same entry creates a resubmit request for any
// delivered mail that the copy may be missing.
type Activate struct {
	Database string `cbor:"1,keyasint"`
	Copy     string `cbor:"2,keyasint"`
	// DataThrough is the time up to which Copy has all delivered mail. Zero
	// uses the time that's stored for it.
	DataThrough mail.Time `cbor:"3,keyasint,omitempty"`
	// From and Activation are the active copy and activation number that the
	// proposer saw. The command is rejected if either has changed.
	From       string `cbor:"4,keyasint"`
	Activation uint64 `cbor:"5,keyasint"`
	Auto       bool   `cbor:"6,keyasint,omitempty"` // an automatic failover, initiated by the leader
	Term       uint64 `cbor:"7,keyasint,omitempty"` // with Auto, that leader's term
	Reason     string `cbor:"8,keyasint,omitempty"`
	By         string `cbor:"9,keyasint,omitempty"`
	// Vacate means that users are being moved off From's server for
	// maintenance. The database records that, so that it can be moved back
	// afterward.
	Vacate bool `cbor:"10,keyasint,omitempty"`

	// IsHandover means that users are being moved off From's server because
	// it's about to reboot. The activation is temporary, and schedules a
	// failback. Together with IsReturn, it marks that failback. Nobody asked
	// for either move, so both are rejected if activation is suspended.
	IsHandover bool `cbor:"11,keyasint,omitempty"`
	// IsReturn means that the activation undoes an earlier move off Copy.
	IsReturn bool `cbor:"15,keyasint,omitempty"`
}

// Health records whether a majority of members consider the listed database
// copies healthy. Other copies are unaffected. The leader proposes it whenever
// a copy's health changes, and at least once a minute for each healthy copy.
type Health struct {
	Term   uint64       `cbor:"1,keyasint"` // term of the leader that tallied the results
	Copies []CopyHealth `cbor:"2,keyasint,omitempty"`
}

// CopyHealth is the health of one database copy. It's ignored if Addr is no
// longer the copy's address.
type CopyHealth struct {
	Database string         `cbor:"1,keyasint"`
	Copy     string         `cbor:"2,keyasint"`
	Addr     directory.Addr `cbor:"3,keyasint"` // address that was probed
	Healthy  bool           `cbor:"4,keyasint,omitempty"`
	Text     string         `cbor:"5,keyasint,omitempty"` // most recent error

	Unwritable bool `cbor:"6,keyasint,omitempty"` // the server responds, but failed to store a test message
}

// ServerReport records a mailbox server's checks of its own services. Each
// server sends one every few seconds.
type ServerReport struct {
	Database string              `cbor:"1,keyasint"`
	Copy     string              `cbor:"2,keyasint"`
	Member   mail.MemberID       `cbor:"3,keyasint"` // the member running on that server
	Report   tables.ServerReport `cbor:"4,keyasint"`
}
