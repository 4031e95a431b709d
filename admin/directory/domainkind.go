package directory

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/planning"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// Giving a domain a next hop can mean "accept this domain's mail from anyone" or
// "send our mail for it that way". Mistaking the second for the first lets
// strangers relay in our name, so this file makes the administrator choose.

// settleKind returns the domain to store when next replaces old, and rejects a
// kind that can't be used.
func (d *draft) settleKind(old, next api.Domain) api.Domain {
	switch {
	case old.Kind == api.Outgoing && next.Kind == api.Relay && !next.AnyClient: // probably an outdated file
		d.fail(ops.Domain, next.Name, api.Conflictf(`domain %s is outgoing, but "relay" would accept its mail from anyone; `+
			`set its kind to "outgoing", or confirm with "any_client": true`, next.Name))
	case d.view.Settings().Boundary.UsesFormat(2):
		next.AnyClient = next.AnyClient || old.AnyClient && next.Kind == api.Relay
	case next.Kind == api.Outgoing:
		d.fail(ops.Domain, next.Name, planning.RequireFormat2(d.view, "domain "+next.Name+": outgoing domains"))
	default:
		next.AnyClient = false // format 1 can't store it
	}
	return next
}

// guardOutlets rejects a plan that gives strangers a new outlet, or more
// recipients behind one, unless the administrator has chosen that. It must be
// called after removeNextHops, with the same document.
func (d *draft) guardOutlets(doc api.Document) {
	hops := d.plannedHops(doc)
	plannedHop := func(a directory.Addr) (api.NextHop, bool) {
		h, ok := hops[a.Key()]
		return h, ok
	}
	domains := d.plannedDomains()
	declared, requested := indexBy(d.opts.Declared, api.Domain.Key), indexBy(doc.Domains, api.Domain.Key)

	for _, key := range slices.Sorted(maps.Keys(domains)) {
		old, _ := d.view.Domain(key)
		next := domains[key]
		outlet := findNewOutlet(old.Outlets(d.view.NextHop), next.Outlets(plannedHop), old.ChecksRecipients() && !next.ChecksRecipients())
		if outlet == "" || next.AnyClient || requested[key].AnyClient || declared[key].AnyClient {
			continue
		}

		risk := fmt.Sprintf("domain %s: anyone who can connect could send mail for it through %s, in your name", next.Name, outlet)
		_, isRequested := requested[key]
		switch {
		case declared[key].Kind == api.Relay:
			d.Warnf(`%s; unless you receive mail for this domain, set its kind to "outgoing"`, risk)
		case isRequested:
			d.fail(ops.Domain, next.Name, api.Conflictf("%s; add --kind outgoing to route only your own clients' mail, "+
				"or --kind relay if you receive mail for this domain", risk))
		case d.view.Settings().Boundary.UsesFormat(2):
			d.fail(ops.Domain, next.Name, api.Conflictf("%s; first run %s, or use --kind relay if you receive mail for this domain",
				risk, phrase.ShellCommand("mailraft directory domain set", next.Name, "--kind", "outgoing")))
		default: // an earlier choice couldn't be stored
			d.requireForce(ops.Domain, next.Name, "%s; that's only safe if you receive mail for this domain", risk)
		}
	}
}

// warnAboutForeignAliasDomain warns if g forwards every address in its domain to
// someone else's. That's deliberate, but has an effect that's easy to overlook.
func (d *draft) warnAboutForeignAliasDomain(g api.AddressGroup) {
	if !strings.HasPrefix(g.Key(), directory.Wildcard+"@") || g.IsCatchAll() {
		return
	}

	target, route := d.domainOf(g.Members[0]), d.domainOf("@"+directory.DefaultRoute)
	if target.Kind == api.Outgoing || target.Name == "" && route.IsRelayed() {
		d.Warnf("alias domain %s lets anyone send mail to %s in your name; to prevent that, forward each address separately",
			g.Address, g.Members[0])
	}
}

// findNewOutlet returns one of next that isn't in old, or "" if there is none.
// If hasMoreRecipients is set, they all count as new.
func findNewOutlet(old, next []directory.Addr, hasMoreRecipients bool) directory.Addr {
	for _, outlet := range next {
		if hasMoreRecipients || !slices.Contains(old, outlet) {
			return outlet
		}
	}
	return ""
}
