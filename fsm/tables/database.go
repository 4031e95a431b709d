package tables

import (
	"iter"
	"strconv"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Database is a mailbox database and its copies. All members must deliver to
// the same copy, so the choice of active copy is replicated. A copy is
// activated by an administrator or by the Active Manager, which runs on the
// leader and handles automatic failover.
//
// Passive copies lag behind the active one. Every activation after the first
// therefore creates a resubmit request, which redelivers recent mail to the new
// active copy.
type Database struct {
	Name   string `cbor:"1,keyasint"`
	Active string `cbor:"2,keyasint,omitempty"` // name of the active copy; empty until the first copy is added
	// Activation numbers the current activation, starting at 1. A delivery
	// reported with any other number doesn't count, because the active copy may
	// not have that message.
	//
	// Invariant: the number never decreases or repeats, even if the database is
	// removed and added again.
	Activation  uint64    `cbor:"3,keyasint"`
	Copies      []Copy    `cbor:"4,keyasint"`
	ActivatedAt mail.Time `cbor:"5,keyasint,omitempty"` // when the current activation happened
	Suspended   *Stop     `cbor:"6,keyasint,omitempty"` // set if automatic activation is suspended for all copies
	// Request is the current activation's resubmit request, or zero for the
	// first activation.
	Request uint64 `cbor:"7,keyasint,omitempty"`
	// Verify enables recipient verification for all of the database's domains:
	// members check with the mailbox server that a recipient exists.
	Verify bool `cbor:"9,keyasint,omitempty"`

	// TestMailbox receives a test message when a copy responds but seems unable
	// to store mail. If no test mailbox is set, such a copy doesn't trigger a
	// failover.
	TestMailbox string `cbor:"11,keyasint,omitempty"`

	Replication []Replication `cbor:"13,keyasint,omitempty"` // what the replication service reported, one record per copy

	// Previous is the copy that was active before the current one, for whatever
	// reason. Vacated goes further back, but only lists copies that the
	// database was moved off for server maintenance and hasn't returned to.
	Previous string   `cbor:"14,keyasint,omitempty"`
	Vacated  []string `cbor:"15,keyasint,omitempty"`

	// SwitchoverDeadline is set during the final phase of a planned activation, which
	// waits for one last replication run. It's the deadline for that phase, or
	// zero. Until the deadline or the next activation, the replication service
	// locks users out of the active copy and mail stays queued.
	SwitchoverDeadline mail.Time `cbor:"20,keyasint,omitempty"`
	// CatchUpDeadline is the deadline for the phase before the final one, or
	// zero. In this phase, the replication service works through its backlog
	// while logins and deliveries continue.
	CatchUpDeadline mail.Time `cbor:"19,keyasint,omitempty"`

	// IsFailover is set if the current activation was automatic.
	IsFailover bool `cbor:"21,keyasint,omitempty"`
	// IsReturn is set if it undid an earlier move, so that there's nothing left to undo.
	IsReturn bool `cbor:"29,keyasint,omitempty"`

	// Quarantine is stored here instead of on a copy so that it survives a
	// failover.
	Quarantine *Quarantine `cbor:"22,keyasint,omitempty"`
	// WipedMailboxes is the number of mailboxes that the replication service
	// reports as lost on both copies. It also survives a failover.
	WipedMailboxes int `cbor:"41,keyasint,omitempty"`

	// UnservedFailoverAt is the time of the last failover from a copy that was
	// responding but couldn't serve any users. It's used to enforce a cooldown
	// between such failovers.
	UnservedFailoverAt mail.Time `cbor:"23,keyasint,omitempty"`

	// Failback is set while a reboot or a revert to a snapshot has moved users
	// to another copy and they're due to be moved back. It names the active
	// copy if a failover moved them back although the failback was manual.
	Failback *Failback `cbor:"24,keyasint,omitempty"`

	// Outage keeps delivered mail from expiring while the database is being repaired.
	Outage Outage `cbor:"40,keyasint,omitzero"`
}

// Failback tracks a pending switchover back to the copy that users were on
// before its server rebooted or was reverted to a snapshot.
type Failback struct {
	Copy        string    `cbor:"1,keyasint"`
	TriedAt     mail.Time `cbor:"2,keyasint,omitempty"` // when a switchover phase last started or failed; zero if never
	Disconnects int       `cbor:"3,keyasint,omitempty"` // number of attempts that disconnected users
	Error       string    `cbor:"4,keyasint,omitempty"` // why the last attempt failed, if known; never contains usernames
	IsManual    bool      `cbor:"5,keyasint,omitempty"` // the server was down too long for an automatic failback
}

// FailbackCopy returns the name of the copy that users return to after a reboot.
// It's the active copy unless a failback is pending.
func (d *Database) FailbackCopy() string {
	if d.Failback != nil {
		return d.Failback.Copy
	}
	return d.Active
}

// PendingSwitchover returns the deadline of the switchover that's currently
// locking out users and pausing delivery, or zero if there's none or the
// deadline has passed.
func (d *Database) PendingSwitchover(now mail.Time) mail.Time {
	if d.SwitchoverDeadline <= now {
		return 0
	}
	return d.SwitchoverDeadline
}

// Copy is one copy of a mailbox database. Its lag is a deliberate replication
// delay, and its slack is a safety margin. Activating the copy resubmits all
// mail delivered since its data-through time, minus the lag and slack. Its site
// is only a label for administrators.
type Copy struct {
	Name       string         `cbor:"1,keyasint" json:"name"`
	Addr       directory.Addr `cbor:"2,keyasint" json:"address"` // starts with lmtp://, lmtps://, smtp:// or maildir:
	Site       string         `cbor:"3,keyasint,omitempty" json:"site,omitempty"`
	Lag        mail.Duration  `cbor:"4,keyasint,omitempty" json:"lag"`
	Preference int            `cbor:"5,keyasint,omitempty" json:"preference,omitempty"` // failover order; lowest first, but zero is last
	Slack      mail.Duration  `cbor:"6,keyasint,omitempty" json:"replication_slack"`    // zero means use the cluster-wide parameter
	// The copy has all mail delivered before this time. Zero means unknown. The
	// time can move backward after a restore.
	//
	// Invariant: a replication run can't advance it past the time up to which
	// the source copy had all mail when the run started. A value that's too
	// late would make a failover lose mail.
	DataThrough mail.Time `cbor:"7,keyasint,omitempty" json:"data_through,omitempty"`
	// Set if the copy is replicated continuously, so it's assumed to be in sync
	// whenever it's healthy.
	Live      bool   `cbor:"8,keyasint,omitempty" json:"live,omitempty"`
	Suspended *Stop  `cbor:"9,keyasint,omitempty" json:"suspended,omitempty"` // set if the Active Manager must not activate this copy
	IMAP      string `cbor:"10,keyasint,omitempty" json:"imap,omitempty"`     // IMAP address for checking which messages the copy has
}

// Text formats the copy's address and settings as a single line.
func (c Copy) Text() string {
	s := c.Addr.String()
	add := func(name, value string, isSet bool) {
		if isSet {
			s += " " + name + "=" + value
		}
	}
	add("imap", c.IMAP, c.IMAP != "")
	add("site", c.Site, c.Site != "")
	add("lag", mail.FormatDuration(c.Lag.Std()), c.Lag != 0)
	add("preference", strconv.Itoa(c.Preference), c.Preference != 0)
	add("replication-slack", mail.FormatDuration(c.Slack.Std()), c.Slack != 0)
	add("data-through", c.DataThrough.String(), c.DataThrough != 0)
	add("replication", "live", c.Live)
	return s
}

// Stop records that an administrator has suspended automatic activation. It
// remains in effect until an administrator lifts it.
type Stop struct {
	At     mail.Time `cbor:"1,keyasint" json:"at"`
	By     string    `cbor:"2,keyasint,omitempty" json:"by,omitempty"`
	Reason string    `cbor:"3,keyasint,omitempty" json:"reason,omitempty"`

	// Set if the copy is suspended because its mailbox server was vacated for
	// maintenance.
	Vacated bool `cbor:"4,keyasint,omitempty" json:"vacated,omitempty"`
}

// Copy returns a pointer to the named copy in d.Copies, or nil if there isn't one.
func (d *Database) Copy(name string) *Copy {
	for i := range d.Copies {
		if d.Copies[i].Name == name {
			return &d.Copies[i]
		}
	}
	return nil
}

// ActiveCopy returns the active copy, or nil if there isn't one.
func (d *Database) ActiveCopy() *Copy { return d.Copy(d.Active) }

// Database looks up a mailbox database by name, ignoring case.
func (t Tables) Database(name string) (Database, bool) {
	return load[Database](t, Tab(tabDatabase).Name(name))
}

// SharedDatabase is like Database, but uses the cache. The result is shared
// with other callers and must not be modified.
func (t Tables) SharedDatabase(name string) (Database, bool) {
	return t.lookupCache().Databases.get(name, func() (Database, bool) { return t.Database(name) })
}

// Databases iterates over the mailbox databases in name order.
func (t Tables) Databases() iter.Seq[Database] { return Rows[Database](t, Tab(tabDatabase)) }

// PutDatabase writes a database. Its domains inherit Verify, so changing that
// field also sets t.DirectoryChanged, as changing a domain would.
func (t *Tx) PutDatabase(d Database) {
	if old, _ := t.Database(d.Name); old.Verify != d.Verify {
		t.DirectoryChanged = true
	}
	t.Put(Tab(tabDatabase).Name(d.Name), d)
}

// DeleteDatabase deletes a database but keeps its activation number for LastActivation.
func (t *Tx) DeleteDatabase(d Database) {
	t.Delete(Tab(tabDatabase).Name(d.Name))
	t.Put(Tab(tabRemoved).Name(d.Name), d.Activation)
}

// LastActivation returns a database's latest activation number, even if the
// database has been removed. existed is false if the name has never been used.
// A recreated database continues from this number, because late delivery
// reports may still carry the old ones.
func (t Tables) LastActivation(name string) (number uint64, existed bool) {
	if d, ok := t.Database(name); ok {
		return d.Activation, true
	}
	existed = t.Load(Tab(tabRemoved).Name(name), &number)
	return number, existed
}
