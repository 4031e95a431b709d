package admin

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail/ops"
)

// planDirectory plans a change to the directory. Mistakes here cause bounces,
// so it validates the whole request before changing anything.
func planDirectory(p *plan, req api.DirectoryRequest) error {
	switch req.Mode {
	case "", ops.Add, ops.Set:
	default:
		return api.BadRequestf("mode: want add or set, got %q", req.Mode)
	}

	if req.IfVersion != "" {
		entries := command.Directory{Domains: req.Domains, Mailboxes: req.Mailboxes, Groups: req.Groups}
		version := fsm.DirectoryVersion(p.view.Tables, entries) + fsm.NextHopsVersion(p.view.Tables, req.NextHops)
		if req.IfVersion != formatVersion(version) {
			return problemFromReply(command.Outdated.Rejected)
		}
	}

	d := &directoryPlan{plan: p, mode: req.Mode, force: req.Force, verifyCheck: newVerifyCheck(p.call)}
	d.addNextHops(req.NextHops)
	d.addDomains(req.Domains, req.Remove)
	d.removeNextHops(api.Document{NextHops: req.NextHops}, surplus{objects: req.Remove})
	d.guardRoutes(api.Document{NextHops: req.NextHops}, surplus{})
	for _, m := range req.Mailboxes {
		if m, ok := d.completeMailbox(m); ok {
			d.putMailbox(m)
		}
	}
	for _, g := range req.Groups {
		d.putGroup(g)
	}
	d.removeAddresses(req.Remove)

	if err := d.finishPlan(); err != nil {
		return err
	}
	d.addNextHopRemovalStep()
	return nil
}

// removeAddresses plans the removal of the mailboxes and groups in objects.
func (d *directoryPlan) removeAddresses(objects []api.ObjectName) {
	for _, n := range objects {
		switch n.Kind {
		case ops.Mailbox:
			d.removeMailbox(n.Name)
		case ops.Group:
			d.removeGroup(n.Name)
		case ops.Domain, ops.NextHop: // handled by addDomains and removeNextHops
		default:
			d.fail(http.StatusUnprocessableEntity, n.Kind, n.Name, "unknown object type %q", n.Kind)
		}
	}
}

// directoryPlan builds a plan that changes the directory. Callers add their
// changes and then call finishPlan. Unchanged objects aren't written, since
// rewriting a group would create a new version of it. The methods for mailboxes
// and groups are in addresschange.go.
//
// Planning continues after a problem, so that all the problems can be reported
// together. One recorded with fail or failInvalid always rejects the plan. A
// harmful effect recorded with requireForce rejects it too, but becomes a
// warning if the request has "force". The commands also carry that flag,
// because the state machine has its own checks for objects that are in use.
//
// Next hops are written first and removed last, so that no route is ever without
// its connection settings. See directorysteps.go for the rest.
type directoryPlan struct {
	*plan
	mode  ops.Op // ops.Add to only create objects, ops.Set to only update them, or "" for both
	force bool   // allow harmful changes, such as removing objects that are in use
	// verifyCheck checks that mailbox servers can verify recipients. It also
	// holds the databases that an import adds or changes.
	verifyCheck *verifyCheck

	domainChanges  command.Directory   // domains to write and to remove
	domainEdits    []addressChange     // the same changes, individually
	addressChanges []addressChange     // changes to mailboxes and groups
	removedHops    []string            // addresses of the next hops to remove
	removedKeys    []string            // normalized addresses that will no longer exist; set by checkAddresses
	problems       []api.ObjectProblem // recorded by fail
	status         int                 // HTTP status of the first problem
	needsForce     []api.ObjectProblem // recorded by requireForce

	// The remaining fields are only used for imports.
	isImport               bool
	isDeclared             bool     // the document is the members' settings file
	database               string   // database for new mailboxes, or "" to use their domain's
	source                 string   // name of the external list being imported, if any; see importAddresses
	newlyRestrictedDomains []string // keys of the relay domains that this import restricts to listed recipients

	listedKeys map[string]bool // keys of the addresses in the external list, including skipped ones
}

func (d *directoryPlan) fail(status int, kind ops.Object, name, format string, a ...any) {
	d.status = cmp.Or(d.status, status)
	d.problems = append(d.problems, api.ObjectProblem{Kind: kind, Name: name, Text: fmt.Sprintf(format, a...)})
}

func (d *directoryPlan) requireForce(kind ops.Object, name, format string, a ...any) {
	d.needsForce = append(d.needsForce, api.ObjectProblem{Kind: kind, Name: name, Text: fmt.Sprintf(format, a...)})
}

// addDomains plans to add or update domains, and to remove any domains listed
// in remove. finishPlan adds the items and steps later.
func (d *directoryPlan) addDomains(domains []api.Domain, remove []api.ObjectName) {
	for _, x := range domains {
		x.Database = d.canonicalDatabase(x.Database)
		x.SenderRoutes = slices.Clone(x.SenderRoutes)
		for i, r := range x.SenderRoutes {
			x.SenderRoutes[i].Sender = directory.SenderKey(r.Sender)
		}

		// Unlike Domain, StoredDomain omits settings inherited from the
		// database, which would look like changes.
		old, ok := d.view.StoredDomain(x.Key())
		item := api.ChangeItem{Kind: ops.Domain, Name: x.Name, From: formatDomain(old), To: formatDomain(x)}
		item = d.checkChange(item, ok, x.Validate(), x.Database)
		d.editDomain(item, func(c *command.Directory) { c.Domains = append(c.Domains, x) })
		if isChange(item) {
			if err := d.verifyCheck.checkDomain(x); err != nil {
				d.fail(problemFromError(err).Status, ops.Domain, x.Name, "%v", err)
			}
		}
	}

	for _, n := range remove {
		if n.Kind != ops.Domain {
			continue
		}
		old, ok := d.view.StoredDomain(directory.DomainKey(n.Name))
		if !ok {
			d.fail(http.StatusNotFound, ops.Domain, n.Name, "domain %q not found", n.Name)
		}
		item := api.ChangeItem{Kind: n.Kind, Name: n.Name, Action: ops.Remove, From: formatDomain(old)}
		d.editDomain(item, func(c *command.Directory) { c.Remove = append(c.Remove, command.ObjectName(n)) })
	}

	d.warnWithoutRoute(domains)
}

func (d *directoryPlan) editDomain(item api.ChangeItem, appendTo func(*command.Directory)) {
	d.domainEdits = append(d.domainEdits, addressChange{item: item, size: 1, appendTo: appendTo})
	if isChange(item) {
		appendTo(&d.domainChanges)
	}
}

// changedDomains returns the keys of the domains that the plan writes or removes.
func (d *directoryPlan) changedDomains() map[string]bool {
	changed := map[string]bool{}
	for _, c := range d.domainEdits {
		if isChange(c.item) {
			changed[directory.DomainKey(c.item.Name)] = true
		}
	}
	return changed
}

// warnWithoutRoute warns if domains includes an accepted domain but there's no
// route for sending bounces to external senders. Bounces go to notification-next-hop
// if that parameter is set. Otherwise they follow the default route, the domain
// named "*", which only reaches external senders if it relays to a next hop.
func (d *directoryPlan) warnWithoutRoute(domains []api.Domain) {
	defaultRoute, exists := fsm.DomainsAfter(d.view.Tables, d.domainChanges)(directory.DefaultRoute)
	isAccepted := func(x api.Domain) bool { return x.Kind == directory.Accepted }
	switch {
	case d.view.Params().NotificationNextHop != "" || !slices.ContainsFunc(domains, isAccepted):
	case !exists:
		d.warnf("there is no route to other domains, so external senders will not receive bounces; add one: " +
			"mailraft directory domain add '*' --next-hop smtp://HOST:PORT, or mx: for direct delivery")
	case isAccepted(defaultRoute):
		d.warnf("only senders with a local mailbox will receive bounces; to reach other senders, run: " +
			"mailraft config set notification-next-hop=smtp://127.0.0.1:25")
	}
}

// caBytesPerObject is how many bytes of a next hop's CA certificates count as
// one object toward objectsPerEntry, the limit on the size of a log entry.
const caBytesPerObject = 4096

// addNextHops plans to add or update hops. It adds its steps immediately so that
// they precede the domains that use them.
func (d *directoryPlan) addNextHops(hops []api.NextHop) {
	c := command.NextHops{Force: d.force}
	size := 0
	flush := func() {
		if len(c.Put) > 0 {
			c.IfVersion = fsm.NextHopsVersion(d.view.Tables, c.Put)
			d.addStep(command.KindNextHop, c)
		}
		c.Put, size = nil, 0
	}

	for _, x := range hops {
		old, ok := d.view.NextHop(x.Address)
		invalid := checkNextHop(x)
		if invalid == nil && x.MaxConnections != old.MaxConnections { // members that joined since mustn't block other changes
			invalid = view.CheckConnectionLimit(d.view, x)
		}
		item := api.ChangeItem{Kind: ops.NextHop, Name: x.Address, From: old.Settings(), To: x.Settings()}
		item = d.checkChange(item, ok, invalid, noDatabase)

		d.addItems(item)
		if isChange(item) {
			c.Put = append(c.Put, x)
			size += 1 + len(x.CA)/caBytesPerObject
			if size >= objectsPerEntry {
				flush()
			}
		}
	}

	flush()
}

// checkNextHop validates h, including the fields that the state machine doesn't parse.
func checkNextHop(h api.NextHop) error {
	if err := h.Validate(); err != nil {
		return err
	}
	if h.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(h.CA)) {
		return errors.New("ca: no PEM certificate found")
	}
	if rate, _ := limit.ParseRate(h.Rate); h.Rate != "" && rate.IsZero() {
		return fmt.Errorf("rate: %q is not a rate such as 30/1m; leave it empty for no limit", h.Rate)
	}
	return nil
}

// noDatabase is passed to checkChange for objects that don't refer to a database.
const noDatabase = ""

// checkChange records any problem with an added or updated object. Either way,
// it returns item with its action set to ops.Add, ops.Set or, if the
// descriptions in item.From and item.To are equal, ops.None. invalid is the
// object's validation error, if any. database names the database that it refers
// to, which must exist, or is noDatabase.
func (d *directoryPlan) checkChange(item api.ChangeItem, exists bool, invalid error, database string) api.ChangeItem {
	kind, name := item.Kind, item.Name
	switch {
	case invalid != nil:
		d.failInvalid(kind, name, invalid.Error())
	case database != noDatabase && !d.hasDatabase(database):
		d.failInvalid(kind, name, fmt.Sprintf("database %q not found", database))
	case exists && d.mode == ops.Add && item.From != item.To:
		d.fail(http.StatusConflict, kind, name, "%s %s already exists with different settings; use set to change it", kind, name)
	case !exists && d.mode == ops.Set:
		d.fail(http.StatusNotFound, kind, name, "%s %s not found; use add to create it", kind, name)
	}
	return addOrSetItem(item, exists)
}

// finishPlan runs the checks that need the complete set of changes, such as for
// conflicting addresses or an import that removes too many, and adds the
// steps for domains and addresses. If the plan is invalid or needs "force", it
// returns an *api.Problem listing the reasons.
func (d *directoryPlan) finishPlan() error {
	d.checkAddresses()
	if len(d.problems) == 0 { // invalid objects can't be resolved
		after := d.newPlannedDirectory()
		d.guardUnlisted(after)
		if d.isImport {
			d.guardImport(after)
		}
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
	d.warnAboutEndedForwards()
	for _, u := range d.needsForce {
		d.warn(u.Text)
	}

	d.addSteps()
	return nil
}

// addNextHopRemovalStep adds the step for removeNextHops. It must be the plan's
// last, since a domain, database or parameter may use those next hops until then.
func (d *directoryPlan) addNextHopRemovalStep() {
	if len(d.removedHops) > 0 {
		d.addStep(command.KindNextHop, command.NextHops{Remove: d.removedHops, Force: d.force})
	}
}

// checkDomains requires "force" for a change that would cut off a domain's
// mail, such as removing a domain that's in use.
func (d *directoryPlan) checkDomains() {
	// Combine all the changes into one command, which is only used for this check.
	all := d.domainChanges
	for _, c := range d.addressChanges {
		c.appendTo(&all)
	}
	for _, text := range fsm.DomainWarnings(d.view.Tables, all) {
		d.requireForce(ops.Domain, "" /* name */, "%s", text)
	}
}

// canonicalDatabase returns the stored spelling of a database name, or name
// itself if there's no such database. The spelling matters because deliveries
// are indexed by the name in the directory.
func (d *directoryPlan) canonicalDatabase(name string) string {
	if x, _, exists := d.verifyCheck.plannedDatabase(name); exists {
		return x.Name
	}
	return name
}

// hasDatabase reports whether the named database exists or is added by the same import.
func (d *directoryPlan) hasDatabase(name string) bool {
	_, _, exists := d.verifyCheck.plannedDatabase(name)
	return exists
}
