package command

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// These commands manage the databases and their copies, and activate another copy. Package failover applies them.

// DatabaseChange changes a mailbox database or its copies.
type DatabaseChange struct {
	// Op is put, remove, report, catch-up, switchover, shutdown, boot, suspend-activation or resume-activation. Put adds the database
	// unless it exists, adds or replaces the given copies, and leaves the others alone. It is the only way to change the settings
	// of a database.
	Op     ops.Op        `cbor:"1,keyasint"`
	Name   string        `cbor:"2,keyasint"`
	Copies []tables.Copy `cbor:"3,keyasint,omitempty"` // suspend-activation and resume-activation: the whole database if empty
	By     string        `cbor:"4,keyasint,omitempty"` // By and Reason are kept by suspend-activation
	Reason string        `cbor:"5,keyasint,omitempty"`

	// These fields are for ops.Put. A setting that is nil stays as it is.
	Verify       *bool    `cbor:"6,keyasint,omitempty"`
	TestMailbox  *string  `cbor:"11,keyasint,omitempty"`
	RemoveCopies []string `cbor:"12,keyasint,omitempty"`

	Vacate bool `cbor:"16,keyasint,omitempty"` // suspend-activation: the server is cleared for maintenance

	// These fields are for ops.Report, with which the replication of the mailboxes reports a run. Copies has
	// the copies that the run has filled, with the time at which it began as DataThrough.
	From       string                 `cbor:"13,keyasint,omitempty"` // the source; empty: the active copy
	Failures   int                    `cbor:"14,keyasint,omitempty"` // number of mailboxes that could not be replicated
	Failed     []tables.FailedMailbox `cbor:"15,keyasint,omitempty"` // the first ones of these mailboxes
	Run        tables.RunState        `cbor:"20,keyasint,omitempty"`
	Quarantine *tables.Quarantine     `cbor:"25,keyasint,omitempty"`
	// A copy without an entry keeps its last one.
	Unreplicated []tables.Unreplicated `cbor:"26,keyasint,omitempty"`
	// With Exceptions, DataThrough holds only for the mailboxes of Healthy. That set is left out if it is stored already.
	Exceptions    *tables.Exceptions `cbor:"22,keyasint,omitempty"`
	Healthy       tables.NameSet     `cbor:"23,keyasint,omitempty"`
	HealthyDigest uint64             `cbor:"24,keyasint,omitempty"`
	// Compared is set only if the run answers a switchover.
	Compared *tables.Compared `cbor:"27,keyasint,omitempty"`

	// ops.CatchUp and ops.Switchover: how long the planned activation waits for the replication; zero gives the activation up,
	// and Reason then says why
	Wait mail.Duration `cbor:"21,keyasint,omitempty"`
}

// Activate makes another copy of a database the active one. The same entry creates a resubmit request, which sends
// the delivered mail that this copy lacks again. Activations are numbered.
type Activate struct {
	Database    string    `cbor:"1,keyasint"`
	Copy        string    `cbor:"2,keyasint"`
	DataThrough mail.Time `cbor:"3,keyasint,omitempty"` // the copy is complete up to this time; zero: the recorded time counts
	// From and Activation are the active copy and its number that the proposer has
	// read. The command is refused if they have changed.
	From       string `cbor:"4,keyasint"`
	Activation uint64 `cbor:"5,keyasint"`
	Auto       bool   `cbor:"6,keyasint,omitempty"` // an automatic failover, decided by the leader
	Term       uint64 `cbor:"7,keyasint,omitempty"` // Auto: term of the leader that decided it
	Reason     string `cbor:"8,keyasint,omitempty"`
	By         string `cbor:"9,keyasint,omitempty"`
	Vacate     bool   `cbor:"10,keyasint,omitempty"` // the server of From is vacated for maintenance

	// IsHandover is set if the server of From only reboots, so that the designated copy stays the same.
	IsHandover bool `cbor:"11,keyasint,omitempty"`
}

// Health records which database copies a majority of the members finds healthy. The
// leader proposes it when the result for a copy changes, and at least once a minute
// for each healthy copy.
type Health struct {
	Term   uint64       `cbor:"1,keyasint"` // term of the leader that counted
	Copies []CopyHealth `cbor:"2,keyasint,omitempty"`
}

// CopyHealth is the result for one copy.
type CopyHealth struct {
	Database string `cbor:"1,keyasint"`
	Copy     string `cbor:"2,keyasint"`
	Addr     string `cbor:"3,keyasint"` // address that was probed
	Healthy  bool   `cbor:"4,keyasint,omitempty"`
	Text     string `cbor:"5,keyasint,omitempty"` // the last error

	StoresNothing bool `cbor:"6,keyasint,omitempty"` // it answers, but does not store a test message
}

// ServerReport records what the server of a copy has found about its own programs. Each server sends it every few seconds.
type ServerReport struct {
	Database string              `cbor:"1,keyasint"`
	Copy     string              `cbor:"2,keyasint"`
	Member   mail.MemberID       `cbor:"3,keyasint"` // the member on the server's host
	Report   tables.ServerReport `cbor:"4,keyasint"`
}
