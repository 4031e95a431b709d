package api

import (
	"fmt"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// Database describes a mailbox database: a group of mailboxes that is stored in one or more copies, usually on
// different mailbox servers. Only the active copy gets mail. If it fails, an administrator or the Active Manager,
// which is the automatic failover, activates another copy, and the mail that this copy lacks is sent again.
type Database struct {
	Name       string         `json:"name"`
	Active     string         `json:"active,omitempty"`               // name of the active copy
	Activation uint64         `json:"activation,omitempty"`           // number that increases with each activation
	Since      mail.Time      `json:"since,omitzero"`                 // time of the last activation
	Request    string         `json:"request,omitempty"`              // resubmit request that the last activation created
	Suspended  *Stop          `json:"activation_suspended,omitempty"` // the Active Manager may not activate any copy of it
	Verify     bool           `json:"verify,omitempty"`               // the active copy is asked whether recipients exist
	Copies     []DatabaseCopy `json:"copies"`
	Reported   mail.Time      `json:"reported,omitzero"` // time of the last report about any of its copies

	// the copy to which the users return after a reboot; missing if that is the active copy
	Designated string `json:"designated,omitempty"`

	TestMailbox string `json:"test_mailbox,omitempty"` // gets a test message if a copy seems to store no mail

	// a planned activation waits for the replication, and users and mail wait with it, until this time at the latest
	Switchover mail.Time `json:"switchover,omitzero"`

	// why host-failover-after does not apply, so that even a dead host is left only after failover-after; missing if it applies
	SlowFailover string `json:"slow_failover,omitempty"`

	// mail that the replication keeps in quarantine until an administrator decides; missing if there is none
	Quarantine *Quarantine `json:"quarantine,omitempty"`
}

// DatabaseCopy is a copy of a database and its health.
type DatabaseCopy struct {
	Copy
	Health *CopyHealth `json:"health,omitempty"` // missing if nothing is known
	// mail that a failover to this copy would send again, because it is not known which mail the copy
	// has; only in a status, and missing if there is no such mail
	Resends     *Resends     `json:"resends,omitempty"`
	Replication *Replication `json:"replication,omitempty"` // missing for the active copy
	// mailboxes that no other copy has; missing if there are none
	Unreplicated *Unreplicated `json:"unreplicated,omitempty"`
}

// Resends counts the deliveries to a database that the Safety Net keeps, and that a failover may send again.
type Resends struct {
	Deliveries int `json:"deliveries"`
	// the member was started a moment ago, and knows only that there are deliveries
	Counting bool `json:"counting,omitempty"`
}

// DescribeResends returns a warning that a failover to a copy would send all mail again, and the remedy.
func (d *Database) DescribeResends(c Copy, r Resends) string {
	number := ""
	if !r.Counting {
		number = "(currently " + english.Plural(r.Deliveries, "message", "") + ") "
	}
	remedy := "see: mailraft database report --help"
	if d.MayBeLive() {
		declareLive := mail.ShellCommand("mailraft database copy set", d.Name, c.Name, "--replication", "live")
		remedy = "only if its storage is shared or replicated synchronously: " + declareLive + "; otherwise " + remedy
	}
	return fmt.Sprintf("database %s: a failover to copy %s would resubmit the entire Safety Net %sbecause the copy's data-through time "+
		"is unknown; %s", d.Name, c.Name, number, remedy)
}

// CopyHealth is the result of checks by a majority of the members.
type CopyHealth struct {
	Healthy     bool      `json:"healthy"`
	Since       mail.Time `json:"since"`                 // when the result changed last
	LastHealthy mail.Time `json:"last_healthy,omitzero"` // last time when the copy was healthy, with an accuracy of a minute
	Error       string    `json:"error,omitempty"`

	StoresNothing bool `json:"stores_nothing,omitempty"` // it answers, but does not store a test message
}

// Suspicion describes an active copy that has deferred mail, and has stored none since then.
type Suspicion struct {
	Since            mail.Time `json:"since"`
	Text             string    `json:"error"`                       // the last refusal
	SeveralMailboxes bool      `json:"several_mailboxes,omitempty"` // it has deferred the mail of several mailboxes
	TestRefused      bool      `json:"test_refused,omitempty"`      // a majority of the members finds that it refuses the test message
}

// Stop has the time, reason and requester of a suspension of automatic activation.
type Stop = tables.Stop

// DatabaseState is the worst problem of a database.
type DatabaseState string

// The states of a database.
const (
	DatabaseHealthy DatabaseState = "healthy"
	DatabaseUnknown DatabaseState = "unknown"     // the health of its active copy is not known
	DatabaseBehind  DatabaseState = "copy-dead"   // a copy that is not active is dead
	DatabaseDead    DatabaseState = "active-dead" // mail for it waits until another copy is activated
	DatabaseLost    DatabaseState = "no-copy"     // no copy is healthy
)

// DatabaseStates returns all states of databases, with the worst last.
func DatabaseStates() []DatabaseState {
	return []DatabaseState{DatabaseHealthy, DatabaseUnknown, DatabaseBehind, DatabaseDead, DatabaseLost}
}

// State returns the worst problem of the database: one of DatabaseStates.
func (d *Database) State() DatabaseState {
	dead := d.Dead()
	switch {
	case len(dead) > 0 && len(dead) == len(d.Copies):
		return DatabaseLost
	case slices.Contains(dead, d.Active):
		return DatabaseDead
	case len(dead) > 0:
		return DatabaseBehind
	case d.ActiveCopy().Health == nil:
		return DatabaseUnknown
	}
	return DatabaseHealthy
}

// FindCopy returns the copy with a name, or an empty copy if the database has no such copy.
func (d *Database) FindCopy(name string) DatabaseCopy {
	for _, c := range d.Copies {
		if c.Name == name {
			return c
		}
	}
	return DatabaseCopy{}
}

// ActiveCopy returns the copy that gets the mail, or an empty copy if no copy is active.
func (d *Database) ActiveCopy() DatabaseCopy { return d.FindCopy(d.Active) }

// IsHealthy reports whether a majority of the members finds the copy healthy.
func (c DatabaseCopy) IsHealthy() bool { return c.Health != nil && c.Health.Healthy }

// IsDead reports whether a majority of the members finds the copy dead. A copy of unknown health is not dead.
func (c DatabaseCopy) IsDead() bool { return c.Health != nil && !c.Health.Healthy }

// Dead returns the names of the copies that a majority of the members finds dead.
func (d *Database) Dead() (names []string) {
	for _, c := range d.Copies {
		if c.IsDead() {
			names = append(names, c.Name)
		}
	}
	return names
}

// StuckDatabase is a database with a dead active copy that the Active Manager cannot replace.
type StuckDatabase struct {
	Database          string    `json:"database"`
	Reason            string    `json:"reason"`
	Since             mail.Time `json:"since"`
	ActivationPending bool      `json:"activation_pending,omitempty"` // another copy will be activated soon
}

// ActiveCopy is the reply of GET /v1/databases/{name}/active. Programs that read mailboxes
// use it to follow the active copy.
type ActiveCopy struct {
	AsOf
	Database   string    `json:"database"`
	Activation uint64    `json:"activation"` // activation number; it never decreases
	Copy       string    `json:"copy,omitempty"`
	Address    string    `json:"address,omitempty"`
	Site       string    `json:"site,omitempty"`
	Since      mail.Time `json:"since,omitzero"` // time of this activation
}

// ActivateOrder is the body of POST /v1/databases/{name}/activate. From and FromActivation
// are the expected active copy and its activation number. If another copy is active by now,
// the request fails. Without them any active copy is replaced.
type ActivateOrder struct {
	Order
	Copy string `json:"copy"`
	// the copy has everything that was delivered before; default: the time that is known
	// for the copy
	DataThrough    Moment `json:"data_through,omitzero"`
	From           string `json:"from,omitempty"`
	FromActivation uint64 `json:"from_activation,omitempty"`
	Force          bool   `json:"force,omitempty"` // switch even if the last run of the replication fails
}

// Activation is the reply to an activation.
type Activation struct {
	AsOf
	DryRun         bool      `json:"dry_run"`
	Index          uint64    `json:"index,omitempty"` // log index of the activation
	Database       string    `json:"database"`
	From           string    `json:"from"`            // copy that was active before
	FromActivation uint64    `json:"from_activation"` // its activation number
	Copy           string    `json:"copy"`
	Activation     uint64    `json:"activation"`            // new activation number
	DataThrough    mail.Time `json:"data_through,omitzero"` // the copy is known to have everything that was delivered before
	Start          mail.Time `json:"start"`                 // mail delivered at this time or later is sent again
	StartReason    string    `json:"start_reason"`
	End            mail.Time `json:"end"`               // mail delivered before this time is sent again
	Request        string    `json:"request,omitempty"` // the resubmit request; none after a dry run
	// the copy was active since a reboot, and has only become the designated one, so no mail is sent again
	IsDesignation bool     `json:"designation,omitempty"`
	Plan          *Plan    `json:"plan,omitempty"` // expected result of the resubmit request; only after a dry run
	Warnings      []string `json:"warnings,omitempty"`
}

// CopyReport is the body of POST /v1/databases/{name}/report. The program that replicates the
// mailboxes reports with it that it has filled one copy from another. If the database has only two
// copies, their names may be left out. A report about the active copy is ignored.
type CopyReport struct {
	Order
	Copy string `json:"copy,omitempty"` // the copy that was filled
	From string `json:"from,omitempty"` // the copy that it was filled from
	// all mailboxes of the copy have everything that the source had at this time, usually the start of
	// the run; may be missing if mailboxes have failed
	DataThrough Moment          `json:"data_through,omitzero"`
	Failed      []FailedMailbox `json:"failed,omitempty"` // mailboxes that could not be replicated
	// mailboxes for which data_through does not hold; a failover sends older mail to all addresses that healthy does not have
	Exceptions *Exceptions `json:"exceptions,omitempty"`
	// with exceptions: the mailboxes for which data_through holds, as the first eight bytes of the SHA-256 of each name, sorted
	Healthy tables.NameSet `json:"healthy,omitempty"`
	// mailboxes with quarantined mail; a report with a time that lacks this ends the warning
	Quarantine *Quarantine `json:"quarantine,omitempty"`
	// for each copy, the mailboxes that only it has; a copy that is left out keeps its last entry
	Unreplicated []Unreplicated `json:"unreplicated,omitempty"`
	// with switchover: the mailboxes that were compared; the activation does not send their earlier mail again
	Compared *Compared `json:"compared,omitempty"`
	RunState
}

// Compared lists the mailboxes that the replication has last found equal on both copies.
type Compared = tables.Compared

// ComparedMailbox is the last comparison of one mailbox.
type ComparedMailbox = tables.ComparedMailbox

// Unreplicated describes the mailboxes that only one copy has.
type Unreplicated = tables.Unreplicated

// Quarantine describes the mail that the replication keeps in quarantine until an administrator decides.
type Quarantine = tables.Quarantine

// QuarantinedMail counts the messages of one mailbox that are quarantined.
type QuarantinedMail = tables.QuarantinedMail

// Exceptions describes the mailboxes of a copy that are behind the others.
type Exceptions = tables.Exceptions

// Exception is a mailbox with a time of its own.
type Exception = tables.Exception

// Limits of a report: the named exceptions, the healthy mailboxes, and the compared ones.
const NamedMax, HealthyMax, ComparedMax = tables.NamedMax, tables.HealthyMax, tables.ComparedMax

// NewNameSet returns the value of CopyReport.Healthy for some names.
func NewNameSet(names ...string) tables.NameSet { return tables.NewNameSet(names...) }

// RunState is what the replication knows about a copy, besides the time up to which the copy is complete.
type RunState = tables.RunState

// Damage says how much old mail a copy lacks.
type Damage = tables.Damage

// The degrees of damage.
const (
	RolledBack = tables.RolledBack
	Emptied    = tables.Emptied
)

// Roles is the reply to GET /v1/databases/{name}/roles. It tells the replication in which direction to copy.
type Roles struct {
	Active     string `json:"active"`     // name of the active copy
	Activation uint64 `json:"activation"` // number of this activation
	// time of the last entry of the log; each delivery with an earlier time has ended
	LogTime mail.Time `json:"log_time"`
	// deadline of a planned activation that waits until a run is reported without a backlog; users still work
	CatchUp mail.Time `json:"catch_up,omitzero"`
	// deadline of a planned activation that waits until the users' sessions have ended, and a further run is reported
	Switchover mail.Time `json:"switchover,omitzero"`
}

// HostOrder is the body of POST /v1/mailbox-hosts/{host}/{op}.
type HostOrder struct {
	Order
	Force bool `json:"force,omitempty"` // for vacate and return: switch even if the last run of the replication fails
}

// FailedMailbox is a mailbox that could not be replicated, and the reason.
type FailedMailbox = tables.FailedMailbox

// DatabaseOrder is the body of POST /v1/databases. "copy-set" replaces a copy, except for
// the time up to which it is complete. "add" and "copy-add" can be repeated with the same values.
type DatabaseOrder struct {
	Order
	// add, set, remove, copy-add, copy-set, copy-remove, suspend-activation, resume-activation
	Op   ops.Op `json:"op"`
	Name string `json:"name"`
	// for copy-remove and activation only their names; suspend-activation and
	// resume-activation without copies apply to the database
	Copies []Copy `json:"copies,omitempty"`
	// for add and set: the mailbox server is asked whether recipients exist that the directory does
	// not list; if it is missing, the setting stays
	Verify *bool `json:"verify,omitempty"`
	// for add and set: the address that gets a test message if a copy seems to store no mail; if it is
	// missing, the setting stays, and an empty address removes it
	TestMailbox *string `json:"test_mailbox,omitempty"`
	// for copy-remove: name of the database, to give up the mailboxes that only these copies have
	Consent string `json:"consent,omitempty"`
}
