package tables

import (
	"iter"
	"strconv"

	"mailraft/internal/mail"
)

// Database is a mailbox database. All members must deliver to the same copy, the active one, so this choice is in the
// state. An operator orders an activation, or the Active Manager, the part of the leader that fails over automatically.
// Activations are numbered, so that a late report about a delivery to an earlier copy is recognized.
//
// The other copies are replicated with a delay. So each activation except the first creates a resubmit request,
// which sends the recently delivered mail again to the new active copy.
type Database struct {
	Name   string `cbor:"1,keyasint"`
	Active string `cbor:"2,keyasint,omitempty"` // name of the active copy
	// Activation is the number of the present activation, from 1.
	//
	// Invariant: the number never decreases or repeats, even if the database is removed and added again. A delivery that is
	// reported with another number does not count, because the active copy may lack that message.
	Activation uint64    `cbor:"3,keyasint"`
	Copies     []Copy    `cbor:"4,keyasint"`
	Since      mail.Time `cbor:"5,keyasint,omitempty"` // time of the present activation
	Suspended  *Stop     `cbor:"6,keyasint,omitempty"` // set if the Active Manager must not activate any copy
	Request    uint64    `cbor:"7,keyasint,omitempty"` // resubmit request of the present activation; zero for the first activation
	// MissingFrom is set if Request has ended without sending everything. It is the time of the first missing delivery.
	// A later request that sends all of the rest clears it.
	//
	// Invariant: no copy that is filled from the active one counts as complete beyond this time.
	MissingFrom mail.Time `cbor:"8,keyasint,omitempty"`
	// Verify makes members ask the mailbox server whether a recipient exists, for all domains of the database.
	Verify bool `cbor:"9,keyasint,omitempty"`

	// TestMailbox gets a test message if a copy seems to store no mail. Without it, such a copy is not replaced automatically.
	TestMailbox string `cbor:"11,keyasint,omitempty"`

	Replication []Replication `cbor:"13,keyasint,omitempty"` // one record for each copy

	// Previous names the copy that the present activation has replaced. Vacated names the copies that the database has left
	// for the maintenance of their servers, and has not returned to. It returns to either kind if an operator asks for that.
	Previous string   `cbor:"14,keyasint,omitempty"`
	Vacated  []string `cbor:"15,keyasint,omitempty"`

	// Switchover is the deadline of a planned activation that waits for a last run of the replication, or zero.
	// The replication keeps users out of the active copy until then, and its mail waits. An activation ends the wait.
	Switchover mail.Time `cbor:"20,keyasint,omitempty"`
	// CatchUp is the deadline of the phase before that, in which the replication copies its backlog, or zero. Users and mail go on.
	CatchUp mail.Time `cbor:"19,keyasint,omitempty"`

	// IsFailover is set if the present activation was automatic.
	IsFailover bool `cbor:"21,keyasint,omitempty"`

	// Quarantine comes from the reports of the replication. It belongs to no single copy, so that it outlasts a failover.
	Quarantine *Quarantine `cbor:"22,keyasint,omitempty"`

	// UnservedAt is the time of the last failover from a copy that answered, but served no user.
	UnservedAt mail.Time `cbor:"23,keyasint,omitempty"`

	// Failback is set while a reboot has taken the users away from the designated copy.
	Failback *Failback `cbor:"24,keyasint,omitempty"`

	// Outage keeps delivered mail from expiring while the database is being repaired.
	Outage Outage `cbor:"40,keyasint,omitzero"`
}

// Failback is the pending return of a database to its designated copy.
type Failback struct {
	Copy     string    `cbor:"1,keyasint"`
	TriedAt  mail.Time `cbor:"2,keyasint,omitempty"` // when a phase of a switchover has last begun or failed; zero: never
	Closings int       `cbor:"3,keyasint,omitempty"` // number of switchovers that have ended the users' sessions
	Error    string    `cbor:"4,keyasint,omitempty"` // why the last switchover has failed, if that is known; it names no user
	IsManual bool      `cbor:"5,keyasint,omitempty"` // the server was down for too long to get the users back automatically
}

// Designated returns the name of the copy to which the users return after a reboot. That is the active copy, unless a reboot has
// moved them.
func (d *Database) Designated() string {
	if d.Failback != nil {
		return d.Failback.Copy
	}
	return d.Active
}

// PendingSwitchover returns the deadline of the switchover for which users and mail wait at the given time, or zero.
func (d *Database) PendingSwitchover(now mail.Time) mail.Time {
	if d.Switchover <= now {
		return 0
	}
	return d.Switchover
}

// Copy is one copy of a mailbox database. Lag is its replay lag, by which it is kept behind on purpose.
// Slack is a safety margin. When the copy is activated, it is sent all mail since DataThrough less Lag and Slack.
type Copy struct {
	Name       string        `cbor:"1,keyasint" json:"name"`
	Addr       string        `cbor:"2,keyasint" json:"address"` // it begins with lmtp://, lmtps://, smtp:// or maildir:
	Site       string        `cbor:"3,keyasint,omitempty" json:"site,omitempty"`
	Lag        mail.Duration `cbor:"4,keyasint,omitempty" json:"lag"`
	Preference int           `cbor:"5,keyasint,omitempty" json:"preference,omitempty"` // a failover prefers low numbers; zero comes last
	Slack      mail.Duration `cbor:"6,keyasint,omitempty" json:"replication_slack"`    // zero means that the parameter applies
	// DataThrough is the time before which the copy has all delivered mail. Zero means unknown.
	//
	// Invariant: a report never makes it later than its source was complete when the run began. A failover does not send
	// mail from before DataThrough - Lag - Slack, so a late value loses mail. It may move back, after a restore.
	DataThrough mail.Time `cbor:"7,keyasint,omitempty" json:"data_through,omitempty"`
	Live        bool      `cbor:"8,keyasint,omitempty" json:"live,omitempty"`      // it is complete whenever it is healthy
	Suspended   *Stop     `cbor:"9,keyasint,omitempty" json:"suspended,omitempty"` // set if the Active Manager must not activate it
	IMAP        string    `cbor:"10,keyasint,omitempty" json:"imap,omitempty"`     // where it can be asked which mail it has
}

// Text returns the settings of the copy on one line.
func (c Copy) Text() string {
	s := c.Addr
	add := func(name, value string, there bool) {
		if there {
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

// Stop is an operator's order to the Active Manager not to activate something. It is
// valid until an operator revokes it.
type Stop struct {
	At     mail.Time `cbor:"1,keyasint" json:"at"`
	By     string    `cbor:"2,keyasint,omitempty" json:"by,omitempty"`
	Reason string    `cbor:"3,keyasint,omitempty" json:"reason,omitempty"`

	// Vacated means that the copy is suspended because its mailbox server was vacated for maintenance.
	Vacated bool `cbor:"4,keyasint,omitempty" json:"vacated,omitempty"`
}

// Copy returns the named copy, or nil.
func (d *Database) Copy(name string) *Copy {
	for i := range d.Copies {
		if d.Copies[i].Name == name {
			return &d.Copies[i]
		}
	}
	return nil
}

// ActiveCopy returns the copy that gets the mail, or nil if there is none.
func (d *Database) ActiveCopy() *Copy { return d.Copy(d.Active) }

// Database returns a mailbox database. The case of the name does not matter.
func (t Tables) Database(name string) (Database, bool) {
	return load[Database](t, Tab(tabDatabase).Name(name))
}

// SharedDatabase is like Database, but usually reads no row. All callers share the result, and must not change it.
func (t Tables) SharedDatabase(name string) (Database, bool) {
	return t.names().Databases.get(name, func() (Database, bool) { return t.Database(name) })
}

// Databases iterates over the mailbox databases by name.
func (t Tables) Databases() iter.Seq[Database] { return Rows[Database](t, Tab(tabDatabase)) }

// PutDatabase writes a database. If it begins or ceases to be verified, its domains change as well.
func (t *Tx) PutDatabase(d Database) {
	if old, _ := t.Database(d.Name); old.Verify != d.Verify {
		t.DirectoryChanged = true
	}
	t.Put(Tab(tabDatabase).Name(d.Name), d)
}

// DeleteDatabase deletes a database, and keeps its activation number.
func (t *Tx) DeleteDatabase(d Database) {
	t.Delete(Tab(tabDatabase).Name(d.Name))
	t.Put(Tab(tabRemoved).Name(d.Name), d.Activation)
}

// LastActivation returns the last activation number of a database, even if it was removed. existed is false if there
// never was a database of this name. A new database continues from this number, because late delivery reports may
// still have the old ones.
func (t Tables) LastActivation(name string) (number uint64, existed bool) {
	if d, ok := t.Database(name); ok {
		return d.Activation, true
	}
	existed = t.Load(Tab(tabRemoved).Name(name), &number)
	return number, existed
}
