package admin

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/dustin/go-humanize/english"
)

// importDirectory imports parameters, databases, next hops, domains, mailboxes
// and groups from a document.
//
// If req.Source is set, the document is an address list from another system.
// Such an import usually runs unattended from a timer, where nobody would see
// an error. If one fails, even in part, we store the reason, and "mailraft
// check" reports it until an import from that source succeeds.
func importDirectory(c *call, req api.ImportRequest) (change api.Change, err error) {
	if err := c.openCaughtUpView(); err != nil {
		return change, err
	}

	// Look up the source now, because commit closes the view.
	isSameSource := func(rejection tables.RejectedImport) bool { return rejection.Source == req.Source }
	wasRejected := slices.ContainsFunc(slices.Collect(c.view.RejectedImports()), isSameSource)
	isKnownSource := wasRejected || c.countImported(req.Source) > 0

	p := &plan{call: c}
	if err = planImport(p, req); err == nil {
		change, err = p.commit()
	}

	rejection := tables.RejectedImport{Source: req.Source, By: req.By}
	switch {
	case req.DryRun || req.Source == "":
		return change, err
	case err == nil && len(p.skippedForwards) > 0:
		rejection.Text = "it was applied except for " + english.Plural(len(p.skippedForwards), "entry", "entries") + ": " +
			mail.Truncate(strings.Join(p.skippedForwards, ". Also "), maxRejectionBytes)
	case err == nil && !wasRejected:
		return change, nil
	case err == nil: // an empty Text clears the stored rejection
	case isKnownSource || problemFromError(err).Forceable:
		rejection.Text = describeImportFailure(problemFromError(err))
	default: // a mistyped file name would raise a warning that no import clears
		return change, err
	}

	_, proposeErr := c.propose(command.KindDirectory, command.Directory{RejectedImports: []tables.RejectedImport{rejection}})
	return change, cmp.Or(err, proposeErr)
}

// describeImportFailure returns problem's first reason, followed by advice.
func describeImportFailure(problem *api.Problem) string {
	text := problem.Text
	if len(problem.Objects) > 0 {
		text = problem.Objects[0].Text
	}
	text = mail.Truncate(text, maxRejectionBytes)
	if more := len(problem.Objects) - 1; more > 0 {
		text += " (and " + english.Plural(more, "more reason", "") + ")"
	}
	if problem.Forceable {
		return text + "; if the file is correct, import it with --force"
	}
	return text + "; check the import's output, fix the cause and run it again"
}

// maxRejectionBytes limits the length of the reason stored for a rejected import.
const maxRejectionBytes = 500

// planImport plans to add the objects in a document and update any that differ.
//
// If req has a source, the document is that source's current address list, and
// addresses it no longer lists are removed unless someone else also added them.
// Otherwise, the document contains the cluster's settings, as written by
// exportDirectory.
func planImport(p *plan, req api.ImportRequest) error {
	if req.Unreadable {
		return api.BadRequestf("the file cannot be read or has errors")
	}
	if req.Prune && req.Source != "" {
		return api.BadRequestf("--prune only applies to the output of \"directory export\" and cannot be combined with --source")
	}

	d := &directoryPlan{
		plan:        p,
		force:       req.Force,
		verifyCheck: newVerifyCheck(p.call),
		isImport:    true,
		database:    req.Database,
		source:      req.Source,
	}
	return d.importDocument(req, d.findSurplus(req))
}

// importDocument plans to write the objects in req.Document and to remove those
// in surplus. surplus.objects mixes all kinds of directory entry, and each
// method that receives it removes its own kind.
//
// The steps are ordered so that no object refers to a missing one. Databases
// are therefore added before the directory changes, and removed after them.
func (d *directoryPlan) importDocument(req api.ImportRequest, surplus surplus) error {
	p, doc := d.plan, req.Document
	parameterPlan := &plan{call: p.call}
	shortensHoldTime, err := importParameters(parameterPlan, req, surplus)
	if err != nil {
		return err
	}
	// The parameters are planned separately because their place in p varies. A
	// copy's replay lag must never exceed the Safety Net's hold time. So if the
	// import raises the hold time, set the parameters before changing the
	// copies. If it lowers the hold time, set them last.
	if !shortensHoldTime {
		p.extend(parameterPlan)
	}

	lastSteps, err := d.importDatabases(doc.Databases, surplus)
	if err != nil {
		return err
	}

	d.addNextHops(doc.NextHops)
	d.addDomains(doc.Domains, surplus.objects)
	d.removeNextHops(doc, surplus)
	d.guardRoutes(doc, surplus)
	if req.Source == "" {
		for _, m := range d.mailboxesWithAliases(doc) {
			if m, ok := d.completeMailbox(m); ok {
				d.putMailbox(m)
			}
		}
		for _, g := range doc.Groups {
			d.putGroup(api.AddressGroup{Address: g.Address, Members: g.Members, Sources: g.Sources})
		}
		d.removeAddresses(surplus.objects)
	} else {
		d.listedKeys = usedAddresses(doc)
		for _, address := range req.Skipped {
			d.listedKeys[directory.AddressKey(address)] = true
		}

		if req.ListsRecipients {
			d.enableRecipientLists(doc.Mailboxes)
		}
		// Addresses that the directory can't hold, such as contacts at other
		// providers, make the import fail, unless SkipForeign says to skip
		// them.
		supported := d.dropExternalAddresses(doc, req.SkipForeign)
		d.importAddresses(supported, req.Source)
	}

	if err := d.finishPlan(); err != nil {
		return err
	}

	p.extend(lastSteps)
	for _, x := range surplus.databases {
		p.removeDatabase(x)
	}
	if shortensHoldTime {
		p.extend(parameterPlan)
	}
	d.addNextHopRemovalStep()

	// Each step is committed separately, so simulate a plan that involves
	// parameters or databases first. Otherwise a rejection could leave them
	// half applied. That can still happen if it comes after the first
	// maxTriedSteps steps, which are all that we simulate.
	if len(doc.Parameters)+len(doc.Databases) > 0 {
		_, err = p.trySteps(p.steps)
	}
	return err
}

// completeMailbox fills in m's database if it's empty. An existing mailbox
// keeps its database. A new one gets the import's default (d.database), falling
// back to its domain's. In a relay domain it stays empty, because the mail goes
// to a next hop.
//
// If the domain can't have mailboxes, completeMailbox records a problem and
// returns false.
func (d *directoryPlan) completeMailbox(m api.Mailbox) (api.Mailbox, bool) {
	if m.Database != "" {
		return m, true
	}
	if old, ok := d.existingMailbox(m.Address); ok {
		m.Database = old.Database
		return m, true
	}
	if err := directory.CheckAddressDomain(fsm.DomainsAfter(d.view.Tables, d.domainChanges), m.Address); err != nil {
		d.failInvalid(ops.Mailbox, m.Address, err.Error())
		return m, false
	}
	if domain := d.domainOf(m.Address); domain.Kind == api.Accepted {
		m.Database = cmp.Or(d.database, domain.Database)
	}
	return m, true
}

// mailboxesWithAliases returns the mailboxes in doc. A mailbox whose Aliases is
// nil, rather than empty, keeps its existing aliases, except for addresses that
// doc uses elsewhere.
func (d *directoryPlan) mailboxesWithAliases(doc api.Document) []api.Mailbox {
	used := usedAddresses(doc)
	isUsed := func(alias string) bool { return used[directory.AddressKey(alias)] }
	mailboxes := make([]api.Mailbox, len(doc.Mailboxes))
	for i, m := range doc.Mailboxes {
		mailboxes[i] = api.Mailbox{Address: m.Address, Database: m.Database, Aliases: m.Aliases, Sources: m.Sources}
		if old, exists := d.existingMailbox(m.Address); exists && m.Aliases == nil {
			mailboxes[i].Aliases = slices.DeleteFunc(slices.Clone(old.Aliases), isUsed)
		}
	}
	return mailboxes
}

// usedAddresses returns the keys of all mailbox, alias and group addresses in doc.
func usedAddresses(doc api.Document) map[string]bool {
	used := map[string]bool{}
	for _, m := range doc.Mailboxes {
		for _, k := range (api.Mailbox{Address: m.Address, Aliases: m.Aliases}).Keys() {
			used[k] = true
		}
	}
	for _, g := range doc.Groups {
		used[directory.AddressKey(g.Address)] = true
	}
	return used
}
