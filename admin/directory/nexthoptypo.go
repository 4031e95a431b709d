package directory

import (
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// A next hop's settings only apply to its exact address. A route with the wrong
// scheme, port or label still reaches the provider, but without the login and
// TLS policy, and the provider may then reject all of its mail for good. This
// file guards against that, as nexthopremoval.go does for removals.

// guardRoutes requires "force" to point a route or fallback at an address that
// has no next hop entry, if a similar address has settings that it would lose.
// It must be called after removeNextHops, with the same document.
func (d *draft) guardRoutes(doc api.Document) {
	stored := newDraft(Cluster{View: d.view}, Options{})
	oldHops, hops := stored.plannedHops(api.Document{}), d.plannedHops(doc)
	oldRoutes := withFallbacks(stored.plannedRoutes(api.Document{}), oldHops)
	routes := withFallbacks(d.plannedRoutes(doc), hops)
	inUse := indexBy(slices.Collect(maps.Values(oldRoutes)), directory.Addr.Key)

	for _, name := range slices.Sorted(maps.Keys(routes)) {
		key, oldKey := routes[name].Key(), oldRoutes[name].Key()
		if _, hasEntry := hops[key]; hasEntry || key == oldKey {
			continue
		}

		similar := oldHops[oldKey]
		similar.Address = oldKey // smtps:// has a TLS policy even without an entry
		isTypo := losesSettings(key, similar, true /* isReplacing */)
		if _, isUsed := inUse[key]; !isTypo && !isUsed {
			similar, isTypo = findSimilarHop(key, hops)
		}
		if isTypo {
			addEntry := phrase.ShellCommand("mailraft directory next-hop add", routes[name].String())
			d.requireForce(ops.NextHop, "" /* name */, "%s would use %s, which has no next hop entry, without the settings of %s (%s); "+
				"correct the address or, if it's another service, add the address to next_hops or run: %s",
				name, routes[name], similar.Address, similar.Settings(), addEntry)
		}
	}
}

// checkRoutes is guardRoutes for commands without --force. It must precede the
// plan's other guards.
func (d *draft) checkRoutes(doc api.Document) error {
	d.guardRoutes(doc)
	if len(d.needsForce) > 0 {
		return api.Conflictf("%s", d.needsForce[0].Text)
	}
	return nil
}

// withFallbacks adds the fallbacks of hops to routes, and returns routes.
func withFallbacks(routes map[string]directory.Addr, hops map[directory.Addr]api.NextHop) map[string]directory.Addr {
	for key, h := range hops {
		routes["the fallback of "+string(key)] = h.Fallback
	}
	return routes
}

// findSimilarHop returns a next hop whose settings were probably meant for key.
func findSimilarHop(key directory.Addr, hops map[directory.Addr]api.NextHop) (api.NextHop, bool) {
	for _, other := range slices.Sorted(maps.Keys(hops)) {
		if losesSettings(key, hops[other], false /* isReplacing */) {
			return hops[other], true
		}
	}
	return api.NextHop{}, false
}

// losesSettings reports whether key, an address without an entry, looks like
// h's server without its login or TLS settings. isReplacing means that the
// route used h until now. Otherwise, loopback ports count as separate servers,
// since unrelated filters and tunnels often listen there.
func losesSettings(key directory.Addr, h api.NextHop, isReplacing bool) bool {
	if key.Hostname() == "" || serverOf(key) != serverOf(h.Key()) {
		return false
	}
	if key.IsLoopback() && key.Port() != h.Address.Port() && !isReplacing {
		return false
	}
	return h.Credential != "" || h.CA != "" || h.TLSName != "" || h.Policy() > api.NextHop{Address: key}.Policy()
}

// serverOf returns a's protocol and host, ignoring implicit TLS and a final dot.
func serverOf(a directory.Addr) string {
	return strings.TrimSuffix(a.Scheme(), "s") + "://" + strings.TrimSuffix(a.Hostname(), ".")
}
