package admin

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// planDirectory plans an administrator's change of the directory: the domains, mailboxes, groups and next hops
// that decide which recipients are accepted, and where their mail goes. A mistake here makes mail bounce, so
// the whole order is checked first, and all its problems are reported at once.
func planDirectory(p *plan, order api.DirectoryOrder) error {
	switch order.Mode {
	case "", ops.Add, ops.Set:
	default:
		return api.BadRequestf("mode: want add or set, got %q", order.Mode)
	}

	d := &directoryPlan{plan: p, mode: order.Mode, force: order.Force, verifyCheck: newVerifyCheck(p.call)}
	d.addNextHops(order.NextHops, order.Remove)
	d.addDomains(order.Domains, order.Remove)
	for _, m := range order.Mailboxes {
		if m, ok := d.completeMailbox(m); ok {
			d.putMailbox(m)
		}
	}
	for _, g := range order.Groups {
		d.putGroup(g)
	}
	d.removeAddresses(order.Remove)

	return d.finishPlan()
}

// removeAddresses plans to remove the mailboxes and groups among the objects.
func (d *directoryPlan) removeAddresses(objects []api.ObjectName) {
	for _, n := range objects {
		switch n.Kind {
		case ops.Mailbox:
			d.removeMailbox(n.Name)
		case ops.Group:
			d.removeGroup(n.Name)
		case ops.Domain, ops.NextHop: // see addDomains and addNextHops
		default:
			d.fail(http.StatusUnprocessableEntity, n.Kind, n.Name, "unknown object type %q", n.Kind)
		}
	}
}

// directoryPlan is a plan that changes the directory. It leaves out objects that stay the same,
// because writing a group again would create a new version of it. It finds all problems before
// anything is changed.
//
// There are two kinds of objection. A problem (fail) always refuses the plan. A harmful effect (requireForce) refuses
// it unless the order has "force", and is then only a warning. The log entries come in an order in which no object
// refers to a missing one: next hops, new and changed domains, mailboxes and groups, and last the removed domains.
type directoryPlan struct {
	*plan
	mode        ops.Op       // ops.Add refuses to change objects, ops.Set refuses new objects, and "" allows both
	force       bool         // also remove objects that are in use
	verifyCheck *verifyCheck // asks mailbox servers whether they can verify recipients

	domains    command.Directory   // changes of domains
	changes    []addressChange     // changes of mailboxes and groups
	removed    []string            // keys of the addresses that no object has after the changes
	problems   []api.ObjectProblem // reasons why the plan is invalid
	status     int                 // HTTP status of the first problem
	needsForce []api.ObjectProblem // reasons why the plan needs "force"

	// These fields are set only for imports.
	isImport bool
	database string   // new mailboxes get it; if it is empty, they get the database of their domain
	source   string   // name of the list, if it is imported again and again
	newLists []string // keys of the relay domains to which startLists has given a list
}

// fail adds a problem of an object.
func (d *directoryPlan) fail(status int, kind ops.Object, name, format string, a ...any) {
	d.status = cmp.Or(d.status, status)
	d.problems = append(d.problems, api.ObjectProblem{Kind: kind, Name: name, Text: fmt.Sprintf(format, a...)})
}

// requireForce notes a harmful effect of the plan, which is then carried out only with "force".
func (d *directoryPlan) requireForce(kind ops.Object, name, format string, a ...any) {
	d.needsForce = append(d.needsForce, api.ObjectProblem{Kind: kind, Name: name, Text: fmt.Sprintf(format, a...)})
}

// addDomains plans the changes of domains. New domains come before their mailboxes in the log, and
// removed ones after them.
func (d *directoryPlan) addDomains(domains []api.Domain, remove []api.ObjectName) {
	for _, x := range domains {
		x.Database = d.canonicalDatabase(x.Database)
		old, ok := d.v.StoredDomain(x.Key())
		item := api.ChangeItem{Kind: ops.Domain, Name: x.Name, From: formatDomain(old), To: formatDomain(x)}
		item = d.checkChange(item, ok, x.Validate(), x.Database)
		d.add(item)
		if isChange(item) {
			d.domains.Domains = append(d.domains.Domains, x)
			if err := d.verifyCheck.checkDomain(x); err != nil {
				d.fail(problemFromError(err).Status, ops.Domain, x.Name, "%v", err)
			}
		}
	}

	for _, n := range remove {
		if n.Kind != ops.Domain {
			continue
		}
		if _, ok := d.v.Domain(directory.DomainKey(n.Name)); !ok {
			d.fail(http.StatusNotFound, ops.Domain, n.Name, "domain %q not found", n.Name)
		}
		d.domains.Remove = append(d.domains.Remove, command.ObjectName(n))
	}

	d.warnWithoutRoute(domains)
}

// warnWithoutRoute warns if accepted domains are added, but mail to other domains has no route.
// Bounces could not be delivered.
func (d *directoryPlan) warnWithoutRoute(domains []api.Domain) {
	route, exists := fsm.DomainsAfter(d.v.Tables, d.domains)(directory.DefaultRoute)
	isAccepted := func(x api.Domain) bool { return x.Kind == directory.Accepted }
	switch {
	case d.v.Params().NoticeNextHop != "" || !slices.ContainsFunc(domains, isAccepted):
	case !exists:
		d.warnf("there is no route to other domains, so external senders will not receive bounces; add one: " +
			"mailraft directory domain add '*' --next-hop smtp://HOST:PORT, or mx: for direct delivery")
	case isAccepted(route):
		d.warnf("only senders with a local mailbox will receive bounces; to reach other senders, run: " +
			"mailraft config set notice-next-hop=smtp://127.0.0.1:25")
	}
}

// caBytesPerObject is how many bytes of certificates count as one object in the size of a log entry.
const caBytesPerObject = 4096

// addNextHops plans the changes of next hops. They come first in the log, before the domains that
// use them.
func (d *directoryPlan) addNextHops(hops []api.NextHop, remove []api.ObjectName) {
	c := command.NextHops{Force: d.force}
	size := 0
	end := func() {
		if len(c.Put)+len(c.Remove) > 0 {
			d.addStep(command.KindNextHop, c)
		}
		c.Put, c.Remove, size = nil, nil, 0
	}

	for _, x := range hops {
		invalid := x.Validate()
		if invalid == nil && x.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(x.CA)) {
			invalid = errors.New("ca: no PEM certificate found")
		}
		old, ok := d.v.NextHop(x.Address)
		item := api.ChangeItem{Kind: ops.NextHop, Name: x.Address, From: old.Settings(), To: x.Settings()}
		item = d.checkChange(item, ok, invalid, noDatabase)

		d.add(item)
		if isChange(item) {
			c.Put = append(c.Put, x)
			size += 1 + len(x.CA)/caBytesPerObject
			if size >= objectsPerEntry {
				end()
			}
		}
	}

	for _, n := range remove {
		if n.Kind != ops.NextHop {
			continue
		}
		old, ok := d.v.NextHop(n.Name)
		if !ok {
			d.fail(http.StatusNotFound, n.Kind, n.Name, "next-hop %q not found", n.Name)
		}
		d.add(api.ChangeItem{Kind: n.Kind, Name: n.Name, Action: ops.Remove, From: old.Settings()})
		c.Remove = append(c.Remove, n.Name)
	}

	for _, text := range fsm.NextHopsInUse(d.v.Tables, c.Remove) {
		d.requireForce(ops.NextHop, "", "%s", text)
	}

	end()
}

// noDatabase is the database of an object that needs none.
const noDatabase = ""

// checkChange notes the problems of an object that is added or changed, and returns its item with the action
// "add", "set" or "none". invalid is the result of validating the object, and database must exist.
func (d *directoryPlan) checkChange(item api.ChangeItem, exists bool, invalid error, database string) api.ChangeItem {
	kind, name := item.Kind, item.Name
	switch {
	case invalid != nil:
		d.failObject(kind, name, invalid.Error())
	case database != noDatabase && !d.hasDatabase(database):
		d.failObject(kind, name, fmt.Sprintf("database %q not found", database))
	case exists && d.mode == ops.Add && item.From != item.To:
		d.fail(http.StatusConflict, kind, name, "%s %s already exists with different settings; use set to change it", kind, name)
	case !exists && d.mode == ops.Set:
		d.fail(http.StatusNotFound, kind, name, "%s %s not found; use add to create it", kind, name)
	}
	return putItem(item, exists)
}

// finishPlan adds the remaining steps to the plan, or returns an error with all problems.
func (d *directoryPlan) finishPlan() error {
	d.checkAddresses()
	if d.isImport {
		d.guardImport()
	}
	d.checkDomains()

	if len(d.problems) > 0 {
		p := &api.Problem{Status: d.status, Objects: d.problems, Text: "no changes made:"}
		if len(d.problems) == 1 {
			p.Text = d.problems[0].Text
		}
		return p
	}

	if len(d.needsForce) > 0 && !d.force {
		p := &api.Problem{
			Status:    http.StatusConflict,
			Forceable: true,
			Objects:   d.needsForce,
			Text:      "no changes made; use --force to override:",
		}
		if len(d.needsForce) == 1 {
			p.Text = d.needsForce[0].Text + "; use --force to override"
		}
		return p
	}

	d.warn(d.verifyCheck.warnings...)
	for _, u := range d.needsForce {
		d.warn(u.Text)
	}

	for chunk := range slices.Chunk(d.domains.Domains, objectsPerEntry) {
		d.addStep(command.KindDirectory, command.Directory{Domains: chunk, Force: d.force})
	}
	d.addEntries()

	for _, n := range d.domains.Remove {
		old, _ := d.v.StoredDomain(directory.DomainKey(n.Name))
		d.add(api.ChangeItem{Kind: n.Kind, Name: n.Name, Action: ops.Remove, From: formatDomain(old)})
	}
	if len(d.domains.Remove) > 0 {
		d.addStep(command.KindDirectory, command.Directory{Remove: d.domains.Remove, Force: d.force})
	}
	return nil
}

// checkDomains finds removed domains that are in use. This includes a domain with the option Verify, whose recipients
// need not be in the directory, because the mailbox server is asked whether they exist.
func (d *directoryPlan) checkDomains() {
	all := d.domains
	for _, c := range d.changes {
		c.write(&all)
	}
	for _, text := range fsm.DomainsInUse(d.v.Tables, all) {
		d.requireForce(ops.Domain, "", "%s", text)
	}
	for _, n := range d.domains.Remove {
		if used := d.countVerified(n.Name); used > 0 {
			d.requireForce(ops.Domain, n.Name, "domain %s: recipients verified by the mailbox server but not listed in the directory "+
				"(%d) would stop receiving mail", n.Name, used)
		}
	}
}

// countVerified returns how many recipients of a domain get mail only because its mailbox server has said
// that they exist.
func (d *directoryPlan) countVerified(domain string) (n int) {
	key := directory.DomainKey(domain)
	if x, _ := d.v.Domain(key); !x.Verify {
		return 0
	}
	for r := range d.v.KnownRecipients(key, "") {
		a, err := mail.ParseAddress(r.Address)
		_, isUnlisted := directory.FindUnlisted(d.v, a)
		wasAccepted := r.Since != 0
		if err == nil && isUnlisted && wasAccepted {
			n++
		}
	}
	return n
}

// canonicalDatabase returns the name of a database as the state spells it. Deliveries are indexed
// by the name that the directory contains.
func (d *directoryPlan) canonicalDatabase(name string) string {
	if x, _, exists := d.verifyCheck.findPlanned(name); exists {
		return x.Name
	}
	return name
}

func (d *directoryPlan) hasDatabase(name string) bool {
	_, _, exists := d.verifyCheck.findPlanned(name)
	return exists
}
