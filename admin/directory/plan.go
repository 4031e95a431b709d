// Package directory plans changes to the directory (domains, mailboxes, groups,
// next hops and applications), and to the databases and parameters that it depends on.
// Mistakes here cause bounces, so it validates a whole change before anything
// is committed. It never changes the state itself.
//
// Start with [Plan]. Commands, imports and the settings file all call it, and
// differ only in their [Options].
//
// Objects are looked up by key, the normalized form of a name. A source is a
// named address list imported from another system. Mailboxes and groups record
// their sources, and those that an administrator created are called manual.
package directory

import (
	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// Cluster provides read-only access to the cluster that a plan is for.
type Cluster struct {
	View     *tables.View // the state before the change
	Verifier Verifier
	// Try simulates steps, and returns their results or the first rejection. It
	// may stop early.
	Try func(steps []planning.Step) ([]command.Result, error)
	// Tracking searches the members' tracking records.
	Tracking func(api.Filter) (api.Tracked, error)
	// CountDeliveries counts a database's deliveries in the Safety Net.
	CountDeliveries func(v *tables.View, database string) api.Resends
}

// Verifier asks mailbox servers about recipients.
type Verifier interface {
	// Check returns a problem if server can't verify the recipients in d.
	Check(server directory.Addr, d api.Domain) *api.Problem
	// IsUnknown reports whether server clearly says that address doesn't exist.
	IsUnknown(server directory.Addr, address string) bool
}

// Options selects the policy for a change. The zero value has the strictest guards.
type Options struct {
	Mode     ops.Op // ops.Add to only create objects, ops.Set to only update them, or "" for both
	Remove   Removals
	Source   Source // set if the document is an address list
	Database string // database for new mailboxes, or "" to use their domain's
	Reason   string // recorded with changed parameters

	Force   bool                  // allow harmful changes, such as removing objects that are in use
	Confirm planning.Confirmation // allow changes that destroy mail

	// AllowMassChanges lifts the limit on how many addresses can be removed or moved.
	AllowMassChanges bool
	// AllowRerouting lets the mail for a domain's unlisted addresses move to
	// another database or next hop.
	AllowRerouting bool
	// AllowNextHopChanges lets a relay domain change its next hop without that
	// counting as moving its addresses.
	AllowNextHopChanges bool
	// Declared lists the domains in the file being applied. Files from version
	// 0.9.0 lack Domain.AnyClient, so their "relay" counts as a choice.
	Declared []api.Domain
	// KeepNeededNextHops keeps or resets a next hop that can't be removed
	// safely, instead of rejecting the change.
	KeepNeededNextHops bool
	// KeepSpelling doesn't count another spelling of a mailbox's address as a change.
	KeepSpelling bool
}

// Removals lists what a plan removes. See [FindSurplus] and [FindUndeclared].
type Removals struct {
	Objects []api.ObjectName // applications, next hops, domains, mailboxes and groups

	parameters []string // to reset; only those with non-default values
	databases  []tables.Database
	copies     map[string][]string // keyed by database name as spelled in the document
}

// Source describes an address list. Addresses that it no longer lists are
// removed, unless someone else also added them. See [api.ImportRequest] for the
// fields.
type Source struct {
	Name            string
	ListsRecipients bool
	SkipForeign     bool
	Skipped         []string
}

// Result is the plan for a document.
type Result struct {
	planning.Plan
	SkippedForwards []string // the warnings about forwarding entries that were left out
}

// Plan plans to add the objects in doc, update any that differ, and remove those
// in opts.Remove. If the change is invalid or needs opts.Force or opts.Confirm,
// the error is an *api.Problem.
//
// The steps are ordered so that no object refers to a missing one. Databases
// are therefore added before the directory changes, and removed after them.
func Plan(c Cluster, doc api.Document, opts Options) (Result, error) {
	var parameterPlan planning.Plan
	shortensHoldTime, err := importParameters(&parameterPlan, c, doc.Parameters, opts)
	if err != nil {
		return Result{}, err
	}

	// The parameters are planned separately because their place in d varies. A
	// copy's replay lag must never exceed the Safety Net's hold time. So if the
	// import raises the hold time, set the parameters before changing the
	// copies. If it lowers the hold time, set them last.
	d := newDraft(c, opts)
	if !shortensHoldTime {
		d.Extend(&parameterPlan)
	}

	lastSteps, err := d.importDatabases(c, doc.Databases)
	if err != nil {
		return Result{}, err
	}

	d.addApplications(doc.Applications) // first, so that no new route is ever unrestricted
	d.addNextHops(doc.NextHops)
	d.addDomains(doc.Domains, opts.Remove.Objects)
	d.removeNextHops(doc)
	d.guardRoutes(doc)
	d.guardOutlets(doc)
	if opts.Source.Name == "" {
		d.putAddresses(doc)
	} else {
		d.importList(doc, opts.Source)
	}
	d.planHiddenMailboxes()
	if err := d.finishPlan(); err != nil {
		return Result{}, err
	}

	d.Extend(lastSteps)
	for _, x := range opts.Remove.databases {
		RemoveDatabase(&d.Plan, x)
	}
	if shortensHoldTime {
		d.Extend(&parameterPlan)
	}
	d.addNextHopRemovalStep()

	// Each step is committed separately, so simulate a plan that involves
	// parameters or databases first. Otherwise a rejection could leave them
	// half applied. That can still happen in a long plan, since Try stops early.
	if len(doc.Parameters)+len(doc.Databases) > 0 {
		_, err = c.Try(d.Steps)
	}
	return Result{Plan: d.Plan, SkippedForwards: d.skippedForwards}, err
}
