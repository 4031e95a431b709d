package tables

import (
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Replication records what the replication service has reported about the
// database copy named Copy, so that administrators can see whether replication
// is working. The service sends a report after each run, in which it syncs
// mailboxes from a source copy to this one. The record is reset if the copy's
// address no longer matches Addr.
//
// It also keeps recent values of the copy's data-through time. We need those
// when another copy is replicated from this one, because the target only gets
// what this copy had when the run started.
type Replication struct {
	Copy       string          `cbor:"1,keyasint"`
	Addr       directory.Addr  `cbor:"2,keyasint"`
	ReportedAt mail.Time       `cbor:"3,keyasint,omitempty"` // time of the last report, or zero
	Failures   int             `cbor:"4,keyasint,omitempty"` // number of failed mailboxes in the last report
	Failed     []FailedMailbox `cbor:"5,keyasint,omitempty"` // the first few of those mailboxes
	Progress   []Progress      `cbor:"6,keyasint,omitempty"` // recent values of Copy.DataThrough, oldest first

	// Unseeded is set if the copy is new or was emptied, and hasn't been seeded
	// since, meaning that its initial sync of all existing mail hasn't
	// finished. The Safety Net can't replace that much mail, so the copy won't
	// be activated automatically.
	Unseeded bool `cbor:"7,keyasint,omitempty"`
	// Partner is the copy that this one is replicated from. It's empty unless
	// the last report said that the service takes part in switchovers
	// (RunState.SupportsSwitchover). Of two partners, only the target of their latest run
	// names the other, so use Database.ArePartners to check both directions.
	Partner string `cbor:"8,keyasint,omitempty"`
	// Switchover and CatchUp are copied from the last report's RunState, and
	// are zero unless it reported finishing that phase of a switchover. They
	// count for the current switchover if they equal
	// Database.SwitchoverDeadline (the final sync) and Database.CatchUpDeadline
	// (the catch-up), respectively.
	Switchover mail.Time `cbor:"9,keyasint,omitempty"`
	CatchUp    mail.Time `cbor:"19,keyasint,omitempty"`
	// Waiting, Seeding, StaleSubscriptions and NeedsRestart are also copied
	// from the last report's RunState.
	Waiting            int     `cbor:"10,keyasint,omitempty"`
	Seeding            Seeding `cbor:"21,keyasint,omitempty"`
	StaleSubscriptions int     `cbor:"23,keyasint,omitempty"`
	NeedsRestart       bool    `cbor:"33,keyasint,omitempty"`

	// Exceptions is set if some mailboxes are behind the rest, which are called
	// healthy. Copy.DataThrough is then the time of the one furthest behind,
	// and HealthyThrough is the data-through time of the healthy mailboxes.
	// HealthyThrough keeps its last value when Exceptions is cleared.
	Exceptions     *Exceptions `cbor:"11,keyasint,omitempty"`
	HealthyThrough mail.Time   `cbor:"12,keyasint,omitempty"`
	// EnabledThrough is like HealthyThrough, but also covers the exceptions
	// whose accounts aren't disabled.
	EnabledThrough mail.Time `cbor:"30,keyasint,omitempty"`
	// HealthyDigest identifies the set of healthy mailboxes, which has its own
	// row (see Tables.HealthyMailboxes).
	HealthyDigest uint64 `cbor:"13,keyasint,omitempty"`

	// Unreplicated describes the mailboxes that exist only on this copy, or is
	// nil if there are none. A report can set it for any copy, including the
	// active one, and leaves it unchanged for the copies that it doesn't list.
	Unreplicated *Unreplicated `cbor:"14,keyasint,omitempty"`

	// LastSuccess is the time of the last report of a run that didn't fail entirely.
	LastSuccess mail.Time `cbor:"20,keyasint,omitempty"`

	// LastRunStart is the latest time reported for a run that found no damage.
	LastRunStart mail.Time `cbor:"31,keyasint,omitempty"`
	// IsDamaged is set from a report of damage until a newer run finds none.
	IsDamaged bool `cbor:"32,keyasint,omitempty"`
}

// IsBroken reports whether the last run failed entirely, rather than for
// individual mailboxes.
func (r *Replication) IsBroken() bool {
	return len(r.Failed) > 0 && r.Failed[0].Mailbox == AllMailboxes
}

// AllMailboxes is reported as the failed mailbox when an entire run fails.
const AllMailboxes = "*"

// Unreplicated describes the mailboxes that exist on only one copy, such as
// disabled accounts, which Dovecot can't replicate to a new server.
type Unreplicated struct {
	Copy  string   `cbor:"1,keyasint" json:"copy"`
	Count int      `cbor:"2,keyasint,omitempty" json:"count"`
	Named []string `cbor:"3,keyasint,omitempty" json:"named,omitempty"` // the first few; hidden from API clients with the monitor role
}

// Shorten returns a copy of u that's small enough to store, with at most
// MaxNamed names, each shortened by Sanitize.
func (u Unreplicated) Shorten() Unreplicated {
	short := Unreplicated{Copy: u.Copy, Count: u.Count}
	for _, name := range u.Named[:min(len(u.Named), MaxNamed)] {
		short.Named = append(short.Named, Sanitize(name))
	}
	return short
}

// Damage indicates how much old mail a copy is missing, as opposed to recent
// mail that hasn't replicated yet. Old mail is mail that the copy used to have,
// or that was delivered before its replication began.
type Damage string

// Degrees of damage.
const (
	Undamaged  Damage = ""
	RolledBack Damage = "rolled-back" // some mailboxes are missing old mail
	Emptied    Damage = "emptied"     // the copy is new, or most mailboxes are empty
)

// RunState is what the replication service reports about a copy in addition to
// its data-through time.
//
// A switchover has two phases: a catch-up, in which the service clears its
// backlog, and a final sync, with users disconnected. To report that it has
// finished a phase, the service repeats that phase's deadline, so an old report
// can't be mistaken for a current one.
type RunState struct {
	// Any damage makes the copy's data-through time unknown, although a
	// "rolled-back" report that lists the mailboxes that are behind (the
	// exceptions) still sets a time for the others. "emptied" also prevents
	// automatic activation of the copy.
	Damage Damage `cbor:"1,keyasint,omitempty" json:"damage,omitempty"`
	// Whether the initial sync of an emptied copy has finished, even if some
	// mailboxes failed. A report with a data-through time and no exceptions
	// implies this.
	Seeded bool `cbor:"2,keyasint,omitempty" json:"seeded,omitempty"`
	// Whether the service takes part in switchovers by running a final sync. If
	// so, a switchover waits for it.
	SupportsSwitchover bool `cbor:"3,keyasint,omitempty" json:"supports_switchover,omitempty"`
	// If this run is a switchover's final sync, that switchover's deadline. The
	// run must have started after users were disconnected for it.
	Switchover mail.Time `cbor:"4,keyasint,omitempty" json:"switchover,omitzero"`
	// Number of mailboxes that haven't failed, but are waiting for their
	// initial sync or have been waiting for more than a minute.
	Waiting int `cbor:"5,keyasint,omitempty" json:"waiting,omitempty"`
	// Deadline of a switchover's first phase, the catch-up. It's set once the
	// service has cleared its backlog, apart from mailboxes that are failing or
	// too slow to wait for.
	CatchUp mail.Time `cbor:"6,keyasint,omitempty" json:"catch_up,omitzero"`
	// Progress of seeding. Omitted if no mailbox is being seeded.
	Seeding Seeding `cbor:"7,keyasint,omitempty" json:"seeding,omitzero"`
	// Number of mailboxes whose folder subscriptions couldn't be replicated.
	// This doesn't affect failover.
	StaleSubscriptions int `cbor:"8,keyasint,omitempty" json:"stale_subscriptions,omitempty"`
	// Number of mailboxes that have lost most of their mail on both copies.
	// While there are any, the Safety Net retains mail as it does in an outage.
	WipedMailboxes int `cbor:"9,keyasint,omitempty" json:"wiped_mailboxes,omitempty"`
	// Whether the service must be restarted to pick up a change to the mailbox
	// server's settings. This doesn't prevent a failover.
	NeedsRestart bool `cbor:"10,keyasint,omitempty" json:"needs_restart,omitempty"`
}

// Seeding is the progress of the initial sync. For a new copy it covers all
// mailboxes, and otherwise only those whose initial sync hasn't finished.
type Seeding struct {
	Mailboxes     int           `cbor:"1,keyasint,omitempty" json:"mailboxes"`
	MailboxesDone int           `cbor:"2,keyasint,omitempty" json:"mailboxes_done"`
	Bytes         int64         `cbor:"3,keyasint,omitempty" json:"bytes"` // estimated until all mailboxes are measured
	BytesDone     int64         `cbor:"4,keyasint,omitempty" json:"bytes_done"`
	Remaining     mail.Duration `cbor:"5,keyasint,omitempty" json:"remaining,omitzero"` // estimate; omitted if the speed is unknown
}

// ArePartners reports whether copies a and b are replicated, in either
// direction, by a service that takes part in switchovers.
func (d *Database) ArePartners(a, b string) bool {
	return d.ReplicationOf(a).Partner == b || d.ReplicationOf(b).Partner == a
}

// FailedMailbox is a mailbox that could not be replicated.
type FailedMailbox struct {
	Mailbox string `cbor:"1,keyasint" json:"mailbox"`
	Error   string `cbor:"2,keyasint,omitempty" json:"error,omitempty"`
}

// Quarantine describes the mail that the replication service has set aside
// because it can't tell whether it was lost or deleted. The affected mailboxes
// are still replicated. It covers a whole database rather than one copy.
type Quarantine struct {
	// Number of mailboxes with quarantined mail.
	Count int `cbor:"1,keyasint,omitempty" json:"count"`
	// The first few of those mailboxes. Hidden from API clients with the monitor role.
	Named []QuarantinedMail `cbor:"2,keyasint,omitempty" json:"named,omitempty"`
}

// QuarantinedMail is the number of messages in one mailbox that are quarantined
// for an administrator to review.
type QuarantinedMail struct {
	Mailbox  string `cbor:"1,keyasint" json:"mailbox"`
	Messages int    `cbor:"2,keyasint" json:"messages"`
}

// Shorten returns a copy of q that's small enough to store, with at most
// MaxNamed names, each shortened by Sanitize. It returns nil if q is nil or
// empty.
func (q *Quarantine) Shorten() *Quarantine {
	if q == nil || q.Count <= 0 {
		return nil
	}

	short := &Quarantine{Count: q.Count}
	for _, m := range q.Named[:min(len(q.Named), MaxNamed)] {
		short.Named = append(short.Named, QuarantinedMail{Mailbox: Sanitize(m.Mailbox), Messages: m.Messages})
	}
	return short
}

// Progress is a value of Copy.DataThrough and the time it was recorded.
type Progress struct {
	At          mail.Time `cbor:"1,keyasint"`
	DataThrough mail.Time `cbor:"2,keyasint,omitempty"`
}

// ReplicationOf returns the named copy's replication record. If there isn't
// one, it returns an empty record that isn't attached to d.
func (d *Database) ReplicationOf(copy string) *Replication {
	for i := range d.Replication {
		if d.Replication[i].Copy == copy {
			return &d.Replication[i]
		}
	}
	return &Replication{}
}

// DataThroughAt returns the time up to which a replication run that started
// reading this copy at the given time is sure to have found all mail. This is
// the lowest data-through time that the copy has had since the run started, and
// is never later than that start. We take the minimum because the value can go
// backward, for example after a restore from backup.
//
// It returns zero if r.Progress doesn't reach back far enough.
func (r *Replication) DataThroughAt(at mail.Time) mail.Time {
	through := at
	for _, p := range slices.Backward(r.Progress) {
		through = min(through, p.DataThrough)
		// This is the value that the copy had when the run started.
		if p.At < at {
			return through
		}
	}
	return 0
}
