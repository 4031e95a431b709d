package directory

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/admin/view"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/limit"
	"mailraft/internal/mail/ops"
)

// draft builds a plan that changes the directory. Callers add their changes and
// then call finishPlan. Unchanged objects aren't written, since rewriting a
// group would create a new version of it. The methods for mailboxes and groups
// are in addresses.go.
//
// Planning continues after a problem, so that all the problems can be reported
// together. One recorded with fail or failInvalid always rejects the plan. A
// harmful effect recorded with requireForce rejects it too, but becomes a
// warning if the request has "force". The commands also carry that flag,
// because the state machine has its own checks for objects that are in use.
//
// Next hops are written first and removed last, so that no route is ever without
// its connection settings. See steps.go for the rest.
type draft struct {
	planning.Plan
	view *tables.View
	opts Options
	// verifyCheck checks that mailbox servers can verify recipients. It also
	// holds the databases that an import adds or changes.
	verifyCheck *verifyCheck

	domainChanges  command.Directory   // domains to write and to remove
	domainEdits    []addressChange     // the same changes, individually
	addressChanges []addressChange     // changes to mailboxes and groups
	removedHops    []directory.Addr    // addresses of the next hops to remove
	removedKeys    []string            // normalized addresses that will no longer exist; set by checkAddresses
	problems       []api.ObjectProblem // recorded by fail
	status         int                 // api.Problem.Status of the first problem
	needsForce     []api.ObjectProblem // recorded by requireForce

	domainsByKey map[string]api.Domain // index of domainChanges, with the zero value for a removal

	hiddenChanges map[string]*api.Mailbox // by key, with nil for a removal; see forwarding.go
	restoredKeys  []string                // keys of the groups that are removed in favor of their hidden mailboxes

	// The remaining fields are only used for address lists.
	newlyRestrictedDomains []string        // keys of the relay domains that this import restricts to listed recipients
	listedKeys             map[string]bool // keys of the addresses in the list, including skipped ones
	skippedForwards        []string        // see Result
}

func newDraft(c Cluster, opts Options) *draft {
	check := &verifyCheck{view: c.View, verifier: c.Verifier, databases: map[string]tables.Database{}}
	return &draft{
		view:          c.View,
		opts:          opts,
		verifyCheck:   check,
		domainsByKey:  map[string]api.Domain{},
		hiddenChanges: map[string]*api.Mailbox{},
	}
}

func (d *draft) fail(kind ops.Object, name string, problem *api.Problem) {
	d.status = cmp.Or(d.status, problem.Status)
	d.problems = append(d.problems, api.ObjectProblem{Kind: kind, Name: name, Text: problem.Text})
}

func (d *draft) requireForce(kind ops.Object, name, format string, a ...any) {
	d.needsForce = append(d.needsForce, api.ObjectProblem{Kind: kind, Name: name, Text: fmt.Sprintf(format, a...)})
}

// addDomains plans to add or update domains, and to remove any domains listed
// in remove. finishPlan adds the items and steps later.
func (d *draft) addDomains(domains []api.Domain, remove []api.ObjectName) {
	for _, x := range domains {
		x.Database = d.canonicalDatabase(x.Database)
		x.SenderRoutes = slices.Clone(x.SenderRoutes)
		for i, r := range x.SenderRoutes {
			x.SenderRoutes[i].Sender = directory.SenderKey(r.Sender)
		}

		// Unlike Domain, StoredDomain omits settings inherited from the
		// database, which would look like changes.
		old, ok := d.view.StoredDomain(x.Key())
		x = d.settleKind(old, x)
		item := api.ChangeItem{Kind: ops.Domain, Name: x.Name, From: formatDomain(old), To: formatDomain(x)}
		item = d.checkChange(item, ok, x.Validate(), x.Database)
		d.editDomain(item, func(c *command.Directory) { c.Domains = append(c.Domains, x) })
		if planning.IsChange(item) {
			d.domainsByKey[x.Key()] = x
			if problem := d.verifyCheck.checkDomain(x); problem != nil {
				d.fail(ops.Domain, x.Name, problem)
			}
		}
	}

	for _, n := range remove {
		if n.Kind != ops.Domain {
			continue
		}
		old, ok := d.view.StoredDomain(directory.DomainKey(n.Name))
		if !ok {
			d.fail(ops.Domain, n.Name, api.NotFoundf("domain %q not found", n.Name))
		}
		item := api.ChangeItem{Kind: n.Kind, Name: n.Name, Action: ops.Remove, From: formatDomain(old)}
		d.editDomain(item, func(c *command.Directory) { c.Remove = append(c.Remove, command.ObjectName(n)) })
		if _, isWritten := d.domainsByKey[old.Key()]; !isWritten {
			d.domainsByKey[old.Key()] = api.Domain{}
		}
	}

	d.warnWithoutRoute(domains)
}

func (d *draft) editDomain(item api.ChangeItem, appendTo func(*command.Directory)) {
	d.domainEdits = append(d.domainEdits, addressChange{item: item, size: 1, appendTo: appendTo})
	if planning.IsChange(item) {
		appendTo(&d.domainChanges)
	}
}

// domainAfter looks up a domain as it will be after the changes planned so far.
func (d *draft) domainAfter(key string) (api.Domain, bool) {
	if x, isChanged := d.domainsByKey[key]; isChanged {
		return x, x.Name != ""
	}
	return d.view.Domain(key)
}

// changesDomain reports whether the plan writes or removes the domain of an address key.
func (d *draft) changesDomain(key string) bool {
	_, isChanged := d.domainsByKey[key[strings.LastIndexByte(key, '@')+1:]]
	return isChanged
}

// warnWithoutRoute warns if domains includes an accepted domain but there's no
// route for sending bounces to external senders. Bounces go to notification-next-hop
// if that parameter is set. Otherwise they follow the default route, the domain
// named "*", which only reaches external senders if it relays to a next hop.
func (d *draft) warnWithoutRoute(domains []api.Domain) {
	defaultRoute, exists := d.domainAfter(directory.DefaultRoute)
	isAccepted := func(x api.Domain) bool { return x.Kind == directory.Accepted }
	switch {
	case d.view.Params().NotificationNextHop != "" || !slices.ContainsFunc(domains, isAccepted):
	case !exists:
		d.Warnf("there is no route to other domains, so external senders will not receive bounces; add one: " +
			"mailraft directory domain add '*' --next-hop smtp://HOST:PORT, or mx: for direct delivery")
	case isAccepted(defaultRoute):
		d.Warnf("only senders with a local mailbox will receive bounces; to reach other senders, run: " +
			"mailraft config set notification-next-hop=smtp://127.0.0.1:25")
	}
}

// noDatabase is passed to checkChange for objects that don't refer to a database.
const noDatabase = ""

// checkChange records any problem with an added or updated object. Either way,
// it returns item with its action set to ops.Add, ops.Set or, if the
// descriptions in item.From and item.To are equal, ops.None. invalid is the
// object's validation error, if any. database names the database that it refers
// to, which must exist, or is noDatabase.
func (d *draft) checkChange(item api.ChangeItem, exists bool, invalid error, database string) api.ChangeItem {
	kind, name := item.Kind, item.Name
	switch {
	case invalid != nil:
		d.failInvalid(kind, name, invalid.Error())
	case database != noDatabase && !d.hasDatabase(database):
		d.failInvalid(kind, name, fmt.Sprintf("database %q not found", database))
	case exists && d.opts.Mode == ops.Add && item.From != item.To:
		d.fail(kind, name, api.Conflictf("%s %s already exists with different settings; use set to change it", kind, name))
	case !exists && d.opts.Mode == ops.Set:
		d.fail(kind, name, api.NotFoundf("%s %s not found; use add to create it", kind, name))
	}
	return planning.AddOrSetItem(item, exists)
}

// finishPlan runs the checks that need the complete set of changes, such as for
// conflicting addresses or an import that removes too many, and adds the
// steps for domains and addresses. If the plan is invalid or needs "force", it
// returns an *api.Problem listing the reasons.
func (d *draft) finishPlan() error {
	changes := 0
	for _, c := range d.addressChanges {
		if planning.IsChange(c.item) {
			changes++
		}
	}
	if changes > api.MaxObjects { // the request's size doesn't limit its removals
		return api.Invalidf("no changes made: this would add, change or remove %d mailboxes and groups, and the limit is %d; "+
			"do it in several smaller steps", changes, api.MaxObjects)
	}

	d.checkAddresses()
	if len(d.problems) == 0 { // invalid objects can't be resolved
		after := d.newPlannedDirectory()
		d.guardUnlisted(after)
		if !d.opts.AllowMassChanges {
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

	if len(d.needsForce) > 0 && !d.opts.Force {
		p := api.Conflictf("no changes made; use --force to override:")
		p.Forceable, p.Objects = true, d.needsForce
		if len(d.needsForce) == 1 {
			p.Text = d.needsForce[0].Text + "; use --force to override"
		}
		return p
	}

	d.Warn(d.verifyCheck.warnings...)
	for _, u := range d.needsForce {
		d.Warn(u.Text)
	}

	d.addSteps()
	return nil
}

// checkDomains requires "force" for a change that would cut off a domain's
// mail, such as removing a domain that's in use.
func (d *draft) checkDomains() {
	if len(d.domainsByKey) == 0 {
		return
	}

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
func (d *draft) canonicalDatabase(name string) string {
	if x, _, exists := d.verifyCheck.plannedDatabase(name); exists {
		return x.Name
	}
	return name
}

// hasDatabase reports whether the named database exists or is added by the same import.
func (d *draft) hasDatabase(name string) bool {
	_, _, exists := d.verifyCheck.plannedDatabase(name)
	return exists
}

// caBytesPerObject is how many bytes of a next hop's CA certificates count as
// one object toward ObjectsPerEntry, the limit on the size of a log entry.
const caBytesPerObject = 4096

// addNextHops plans to add or update hops. It adds its steps immediately so that
// they precede the domains that use them.
func (d *draft) addNextHops(hops []api.NextHop) {
	c := command.NextHops{Force: d.opts.Force}
	size := 0
	flush := func() {
		if len(c.Put) > 0 {
			c.IfVersion = fsm.NextHopsVersion(d.view.Tables, c.Put)
			d.AddStep(command.KindNextHop, c)
		}
		c.Put, size = nil, 0
	}

	for _, x := range hops {
		old, ok := d.view.NextHop(x.Address)
		invalid := checkNextHop(x)
		if invalid == nil && x.MaxConnections != old.MaxConnections { // members that joined since mustn't block other changes
			invalid = view.CheckConnectionLimit(d.view, x)
		}
		if problem := planning.RequireFormat2(d.view, "header changes and DKIM signatures"); problem != nil && x.EditsMail() {
			d.fail(ops.NextHop, x.Address.String(), problem)
		}
		item := api.ChangeItem{Kind: ops.NextHop, Name: x.Address.String(), From: old.Settings(), To: x.Settings()}
		item = d.checkChange(item, ok, invalid, noDatabase)

		d.AddItems(item)
		if planning.IsChange(item) {
			c.Put = append(c.Put, x)
			size += 1 + len(x.CA)/caBytesPerObject
			if size >= ObjectsPerEntry {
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
	return limit.ValidateRate(h.Rate)
}
