package activemanager

import (
	"context"
	"slices"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file defines the Manager's view of the cluster: the state it reads and
// the changes it can propose. These types keep the failover logic independent
// of Raft and the state machine's tables.

// State is a snapshot of the cluster state that a Manager bases its decisions on.
type State struct {
	Now           mail.Time     // state machine time
	FailoverAfter time.Duration // the failover-after setting: how long a copy must fail before it's considered dead
	Databases     []Database

	// Observers are the running members whose votes on a copy's health count.
	// It takes a majority of them to reach a Verdict.
	Observers []mail.MemberID
}

// Database describes a mailbox database and its copies.
type Database struct {
	Name        string
	Active      string    // name of the active copy
	Activation  uint64    // activation number, which increases each time a copy is activated
	ActivatedAt mail.Time // when the active copy was activated
	Suspended   bool      // automatic activation is suspended for all copies
	Copies      []Copy    // in order of preference for a failover

	// IsHostDead is set if a majority of the Raft voters have had no response
	// to pings from the active copy's host for the host-failover-after setting.
	// A dead host can be replaced without waiting for FailoverAfter.
	IsHostDead bool

	// RebootDeadline is nonzero while it's better to wait for the active server
	// to finish rebooting than to fail over, because the other copies are
	// degraded (for example, behind on replication). Failover is held off until
	// this time, after which the field is zero.
	RebootDeadline mail.Time

	// PausedUntil is nonzero while deliveries and logins are paused because the
	// active server was reverted to a snapshot. If no other copy has taken over
	// by this time, the same copy must be activated again.
	PausedUntil mail.Time

	// ServingCopy is normally empty. It's set if the active copy's server
	// reports that it can't serve any users, for example because its user
	// database is down, and names a passive copy that can. Unless the active
	// copy is also dead, that's the only candidate for the failover.
	ServingCopy string
	UsersError  string // why the active copy can't serve users; set with ServingCopy
}

// Copy describes one copy of a database. Addr is where its mail is delivered,
// such as an lmtp:// address.
type Copy struct {
	Name       string
	Addr       directory.Addr
	Suspended  bool   // automatic activation is suspended for this copy
	IsUnusable bool   // down, or possibly missing mail too old to resubmit; never activated automatically
	Fault      string // the copy's most serious problem, as a sentence; empty if there is none

	// HasBooted is set when the copy's server has come back from a shutdown
	// that it told the cluster about, and the copy hasn't been declared healthy
	// since. Such a copy doesn't have to stay healthy for a while first, as one
	// that failed does.
	HasBooted bool

	// CanReplaceReverted is set if the active server's disk was reverted to an
	// older snapshot, such as a VM snapshot, and this copy is fit to take over.
	CanReplaceReverted bool

	// IsHostSilent is like Database.IsHostDead, but for this copy's host and
	// based only on the leader's pings. It overrides any healthy votes.
	IsHostSilent bool
	WasInSync    bool // only set with Database.IsHostDead: replication worked until then, so this copy may take over early

	// The most recent Verdict recorded in the replicated state.
	HasVerdict bool // if false, the next two fields are meaningless
	Healthy    bool
	Unwritable bool // reachable, but failed to store a test message
}

// Boundary gives a Manager access to the cluster for one Raft term. Declare and
// Activate fail once the term is over, so a deposed leader can't change
// anything.
type Boundary interface {
	State() State
	// Declare records verdicts in the replicated state.
	Declare(ctx context.Context, verdicts []Verdict) error
	// Activate makes another copy the active one and creates a resubmit request
	// for any mail that it's missing. It returns a *mail.Reply error if the
	// state machine rejects the activation, for example because an
	// administrator has activated a copy first.
	Activate(ctx context.Context, a Activation) error
}

// Verdict is a copy's health, as determined by a majority of the observers.
type Verdict struct {
	Database, Copy string
	Addr           directory.Addr // address that was probed
	Healthy        bool
	Text           string // why the copy is unhealthy
	Unwritable     bool   // reachable, but failed to store a test message
}

// Activation is a proposal to replace a database's active copy. It works like a
// compare-and-swap: the state machine rejects it unless From and Activation
// still match the database.
type Activation struct {
	Database   string
	From       string // expected active copy
	Activation uint64 // expected activation number
	Copy       string // copy to activate
	Reason     string
}

// copy returns the named copy, or nil if there isn't one.
func (d *Database) copy(name string) *Copy {
	if i := slices.IndexFunc(d.Copies, func(c Copy) bool { return c.Name == name }); i >= 0 {
		return &d.Copies[i]
	}
	return nil
}
