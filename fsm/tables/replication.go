package tables

import (
	"slices"

	"mailraft/internal/mail"
)

// Replication is what the system that replicates mailboxes has reported about one copy of a database, at
// its present address. Operators see in it whether the replication works. It also has the last values of
// Copy.DataThrough, the time up to which the copy has all mail. They are needed when another copy is
// filled from this one, because that copy only gets what this one had when the run began.
type Replication struct {
	Copy     string          `cbor:"1,keyasint"`
	Addr     string          `cbor:"2,keyasint"`
	Reported mail.Time       `cbor:"3,keyasint,omitempty"` // time of the last report; zero: there was none
	Failures int             `cbor:"4,keyasint,omitempty"` // number of failed mailboxes in the last report
	Failed   []FailedMailbox `cbor:"5,keyasint,omitempty"` // it names the first ones of these mailboxes
	Progress []Progress      `cbor:"6,keyasint,omitempty"` // the last values of Copy.DataThrough, oldest first

	// Unseeded means that the copy is new or was emptied, and that no run has seeded it since. The Safety Net cannot
	// make up for that, so the copy is not activated automatically.
	Unseeded bool `cbor:"7,keyasint,omitempty"`
	// Partner is the source of the last report if the reporting program prepares switchovers, and otherwise empty.
	Partner string `cbor:"8,keyasint,omitempty"`
	// Switchover is the value of Database.Switchover that the last report has answered.
	Switchover mail.Time `cbor:"9,keyasint,omitempty"`
	// CatchUp is the value of Database.CatchUp that the last report has answered.
	CatchUp mail.Time `cbor:"19,keyasint,omitempty"`
	// Waiting is RunState.Waiting of the last report.
	Waiting int `cbor:"10,keyasint,omitempty"`
	// Seeding is RunState.Seeding of the last report.
	Seeding Seeding `cbor:"21,keyasint,omitempty"`
	// StaleSubscriptions is RunState.StaleSubscriptions of the last report.
	StaleSubscriptions int `cbor:"23,keyasint,omitempty"`

	// Exceptions is set if the last reported time holds only for the healthy mailboxes. That time is HealthyThrough.
	Exceptions     *Exceptions `cbor:"11,keyasint,omitempty"`
	HealthyThrough mail.Time   `cbor:"12,keyasint,omitempty"`
	HealthyDigest  uint64      `cbor:"13,keyasint,omitempty"` // of the set that Tables.HealthyMailboxes returns

	// Unreplicated is kept for the active copy too, and outlasts the failure of either server.
	Unreplicated *Unreplicated `cbor:"14,keyasint,omitempty"`

	// WorkedAt is the time of the last report about a run that has not failed as a whole.
	WorkedAt mail.Time `cbor:"20,keyasint,omitempty"`
}

// IsBroken reports whether the last run has failed as a whole.
func (r *Replication) IsBroken() bool {
	return len(r.Failed) > 0 && r.Failed[0].Mailbox == AllMailboxes
}

// AllMailboxes is the name of the failed mailbox in a report about a run that has failed as a whole.
const AllMailboxes = "*"

// Unreplicated describes the mailboxes that only one copy has, such as disabled accounts, which Dovecot cannot copy to a new server.
type Unreplicated struct {
	Copy  string   `cbor:"1,keyasint" json:"copy"`
	Count int      `cbor:"2,keyasint,omitempty" json:"count"`
	Named []string `cbor:"3,keyasint,omitempty" json:"named,omitempty"` // the first ones; not for the role monitor
}

// Shorten returns the description with no more names than the state keeps.
func (u Unreplicated) Shorten() Unreplicated {
	short := Unreplicated{Copy: u.Copy, Count: u.Count}
	for _, name := range u.Named[:min(len(u.Named), NamedMax)] {
		short.Named = append(short.Named, Short(name))
	}
	return short
}

// Damage says how much mail a copy lacks that it had before, or that is older than its replication.
type Damage string

// The degrees of damage.
const (
	Undamaged  Damage = ""
	RolledBack Damage = "rolled-back" // some mailboxes lack old mail
	Emptied    Damage = "emptied"     // the copy is new, or most mailboxes are empty
)

// RunState is what the replication knows about a copy, besides the time up to which the copy is complete.
type RunState struct {
	// any damage makes that time unknown, unless the report has exceptions; "emptied" also stops the automatic activation of the copy
	Damage Damage `cbor:"1,keyasint,omitempty" json:"damage,omitempty"`
	// the run has seeded an emptied copy, except for single mailboxes; a report with a time and no exceptions says so too
	Seeded bool `cbor:"2,keyasint,omitempty" json:"seeded,omitempty"`
	// the reporting program prepares switchovers, so a planned activation waits for it
	Prepares bool `cbor:"3,keyasint,omitempty" json:"prepares,omitempty"`
	// the run has begun after the users' sessions were ended for the switchover with this deadline
	Switchover mail.Time `cbor:"4,keyasint,omitempty" json:"switchover,omitzero"`
	// number of mailboxes that have not failed, but wait for their first copy, or for more than a minute
	Waiting int `cbor:"5,keyasint,omitempty" json:"waiting,omitempty"`
	// no mailbox that works has a backlog any more, as the catch-up with this deadline has asked
	CatchUp mail.Time `cbor:"6,keyasint,omitempty" json:"catch_up,omitzero"`
	// missing if no mailbox is being seeded
	Seeding Seeding `cbor:"7,keyasint,omitempty" json:"seeding,omitzero"`
	// number of mailboxes whose folder subscriptions couldn't be replicated; doesn't affect failover
	StaleSubscriptions int `cbor:"8,keyasint,omitempty" json:"stale_subscriptions,omitempty"`
}

// Seeding is the progress of the first copies: those of all mailboxes for a new copy, and otherwise those that have not ended.
type Seeding struct {
	Mailboxes     int           `cbor:"1,keyasint,omitempty" json:"mailboxes"`
	MailboxesDone int           `cbor:"2,keyasint,omitempty" json:"mailboxes_done"`
	Bytes         int64         `cbor:"3,keyasint,omitempty" json:"bytes"` // an estimate until all mailboxes were measured
	BytesDone     int64         `cbor:"4,keyasint,omitempty" json:"bytes_done"`
	Remaining     mail.Duration `cbor:"5,keyasint,omitempty" json:"remaining,omitzero"` // an estimate; missing if the speed is unknown
}

// ArePartners reports whether two copies are replicated by a program that prepares switchovers.
func (d *Database) ArePartners(a, b string) bool {
	return d.ReplicationOf(a).Partner == b || d.ReplicationOf(b).Partner == a
}

// FailedMailbox is a mailbox that could not be replicated.
type FailedMailbox struct {
	Mailbox string `cbor:"1,keyasint" json:"mailbox"`
	Error   string `cbor:"2,keyasint,omitempty" json:"error,omitempty"`
}

// Quarantine describes the mail that the replication keeps in quarantine, because it cannot tell whether that mail was lost or deleted.
// The mailboxes are replicated nevertheless.
type Quarantine struct {
	// number of mailboxes that have such mail
	Count int `cbor:"1,keyasint,omitempty" json:"count"`
	// the first ones of these mailboxes; not for the role monitor
	Named []QuarantinedMail `cbor:"2,keyasint,omitempty" json:"named,omitempty"`
}

// QuarantinedMail counts the messages of one mailbox that are quarantined until an administrator decides.
type QuarantinedMail struct {
	Mailbox  string `cbor:"1,keyasint" json:"mailbox"`
	Messages int    `cbor:"2,keyasint" json:"messages"`
}

// Shorten returns the quarantine with no more names than the state keeps. It returns nil if the quarantine is empty.
func (q *Quarantine) Shorten() *Quarantine {
	if q == nil || q.Count <= 0 {
		return nil
	}

	short := &Quarantine{Count: q.Count}
	for _, m := range q.Named[:min(len(q.Named), NamedMax)] {
		short.Named = append(short.Named, QuarantinedMail{Mailbox: Short(m.Mailbox), Messages: m.Messages})
	}
	return short
}

// Progress is a value of Copy.DataThrough, and the time at which it was recorded.
type Progress struct {
	At          mail.Time `cbor:"1,keyasint"`
	DataThrough mail.Time `cbor:"2,keyasint,omitempty"`
}

// ReplicationOf returns the record of a copy, or an empty one if there is none.
func (d *Database) ReplicationOf(copy string) *Replication {
	for i := range d.Replication {
		if d.Replication[i].Copy == copy {
			return &d.Replication[i]
		}
	}
	return &Replication{}
}

// ThroughAt returns the lowest DataThrough that the copy has had since the given time, but at most that time. The
// lowest counts because the value can go back, for example after a restore from a backup. ThroughAt returns zero if
// Progress does not reach back that far.
func (r *Replication) ThroughAt(at mail.Time) mail.Time {
	through := at
	for _, p := range slices.Backward(r.Progress) {
		through = min(through, p.DataThrough)
		if p.At < at {
			return through
		}
	}
	return 0
}
