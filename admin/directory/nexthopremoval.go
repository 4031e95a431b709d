package directory

import (
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// Removing a next hop only removes its settings. Mail can still be routed to
// the address, and is then sent without its TLS policy and login. This file
// guards against that for commands, imports and the settings file alike.

// removeNextHops plans to remove the next hops in Options.Remove, as part of a
// change that also writes doc. It must be called after the databases and domains
// are planned.
func (d *draft) removeNextHops(doc api.Document) {
	removals := slices.DeleteFunc(slices.Clone(d.opts.Remove.Objects), func(n api.ObjectName) bool { return n.Kind != ops.NextHop })
	if len(removals) == 0 {
		return
	}
	routes := slices.Collect(maps.Values(d.plannedRoutes(doc)))
	hops := d.plannedHops(doc)
	if !d.opts.KeepNeededNextHops { // otherwise a next hop may be kept, and then still needs its fallback
		for _, n := range removals {
			delete(hops, directory.Addr(n.Name).Key())
		}
	}

	lookup := func(key directory.Addr) (api.NextHop, bool) {
		h, ok := hops[key]
		return h, ok
	}

	for _, n := range removals {
		addr := directory.Addr(n.Name)
		old, ok := d.view.NextHop(addr)
		isUsed := slices.ContainsFunc(routes, func(route directory.Addr) bool { return directory.UsesSettings(route, old.Key(), lookup) })
		queued := fsm.NextHopWarnings(d.view.Tables, []directory.Addr{addr})
		switch {
		case !ok:
			d.fail(n.Kind, addr.String(), api.NotFoundf("next-hop %q not found", addr))
		case d.opts.KeepNeededNextHops && isUsed && canReset(old) && len(queued) > 0:
			// The settings may be the reason for the queued mail that prevents their removal.
			d.addNextHops([]api.NextHop{{Address: old.Address}})
			continue
		case d.opts.KeepNeededNextHops && (isUsed && protectsMail(old) || len(queued) > 0):
			// Rejecting the change would hold up the new route,
			// and the members may already have lost the old one's login.
			d.Warnf("the settings of next hop %s are kept because it's still in use or has queued mail; "+
				"once nothing uses it and that mail has been rerouted, run: %s",
				n.Name, phrase.ShellCommand("mailraft directory next-hop remove", n.Name))
			continue
		case isUsed && protectsMail(old):
			d.requireForce(n.Kind, "" /* name */, "next hop %s is still in use, so mail would be sent without these settings: %s; "+
				"first change the route, fallback, database copy or notification-next-hop that uses it", n.Name, old.Settings())
		case len(queued) > 0:
			d.requireForce(n.Kind, "" /* name */, "%s", queued[0])
		}
		d.AddItems(api.ChangeItem{Kind: n.Kind, Name: n.Name, Action: ops.Remove, From: old.Settings()})
		d.removedHops = append(d.removedHops, addr)
	}
}

// plannedHops returns the next hops by key, as they'll be once doc is written.
// It omits those that are already planned to be removed.
func (d *draft) plannedHops(doc api.Document) map[directory.Addr]api.NextHop {
	hops := indexBy(append(slices.Collect(d.view.NextHops()), doc.NextHops...), api.NextHop.Key)
	for _, address := range d.removedHops {
		delete(hops, address.Key())
	}
	return hops
}

// plannedRoutes returns the addresses that new mail can be routed to after the
// change, not counting fallbacks. Each key names the setting with that address.
func (d *draft) plannedRoutes(doc api.Document) map[string]directory.Addr {
	const parameter = "notification-next-hop"
	routes := map[string]directory.Addr{parameter: d.view.Params().NotificationNextHop}
	if hop, isSet := doc.Parameters[parameter]; isSet || slices.Contains(d.opts.Remove.parameters, parameter) {
		routes[parameter] = directory.Addr(hop)
	}

	domainAfter := d.domainAfter
	for _, x := range append(slices.Collect(d.view.Domains()), d.domainChanges.Domains...) {
		planned, _ := domainAfter(x.Key())
		if planned.IsRelayed() {
			routes["domain "+x.Key()] = planned.NextHop
		}
		for _, r := range planned.SenderRoutes {
			routes["the sender route for "+r.Sender] = r.NextHop
		}
	}

	databases := maps.Clone(d.verifyCheck.databases)
	for x := range d.view.Databases() {
		databases[strings.ToLower(x.Name)], _, _ = d.verifyCheck.plannedDatabase(x.Name)
	}
	for _, x := range d.opts.Remove.databases {
		delete(databases, strings.ToLower(x.Name))
	}
	for _, x := range databases {
		for _, c := range x.Copies {
			routes["copy "+c.Name+" of "+x.Name] = c.Addr
		}
	}
	return routes
}

// canReset reports whether it's safe to replace h with the defaults. Mail held
// by RetryRejected would bounce, and an entry for an MX domain would hide the
// settings that all MX domains share.
func canReset(h api.NextHop) bool {
	return !protectsMail(h) && !h.RetryRejected && (!h.Address.IsMX() || h.Address == directory.AnyMX)
}

// protectsMail reports whether h has a login, or settings that call for TLS.
func protectsMail(h api.NextHop) bool {
	isStricter := h.Policy() > api.NextHop{Address: h.Address}.Policy()
	return h.Credential != "" || h.CA != "" || h.TLSName != "" || h.TLS >= directory.TLSRequired || isStricter
}

// addNextHopRemovalStep adds the step for removeNextHops. It must be the plan's
// last, since a domain, database or parameter may use those next hops until then.
func (d *draft) addNextHopRemovalStep() {
	if len(d.removedHops) > 0 {
		d.AddStep(command.KindNextHop, command.NextHops{Remove: d.removedHops, Force: d.opts.Force})
	}
}
