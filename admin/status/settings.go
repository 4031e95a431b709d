package status

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"mailraft/admin/api"
)

// This file detects configuration drift. Each member has its own configuration
// file, so it's easy to miss a host when making a change. Members report the
// settings that should be identical everywhere, and we compare them. A single
// value must be equal on all members, and every item of a list must be present
// on all members.

const settingsDiffer = "settings differ between members: "

// membersByValue maps each value of a setting to the names of the members that use it.
type membersByValue map[string][]string

// evaluateSettings adds problems for settings that differ between members.
func (e *evaluator) evaluateSettings() {
	values := map[string]membersByValue{} // keyed by setting name
	lists := map[string]membersByValue{}  // keyed by setting name; each list item counts as a value
	var compared []string

	for _, m := range e.Members { // sorted by name
		settings := e.reports[m.ID].Settings
		if settings.Values == nil || m.Witness {
			continue // the member didn't respond, or is a witness and doesn't need these settings
		}

		compared = append(compared, m.Name)
		for setting, value := range settings.Values {
			recordValue(values, setting, value, m.Name)
		}
		for setting, items := range settings.Lists {
			for _, item := range items {
				recordValue(lists, setting, item, m.Name)
			}
		}
	}

	// Settings are expected to differ until the last step of the installation,
	// so point to that step instead.
	if m := e.findUnconnectedServer(lists["relay-networks"]); m != nil {
		e.warn("installation is incomplete: "+m.Name+" is not connected", advise("Connect "+m.Name, connectHost).on(hostOf(m)))
		return
	}

	for _, setting := range slices.Sorted(maps.Keys(values)) {
		e.evaluateValue(setting, values[setting])
	}
	for _, setting := range slices.Sorted(maps.Keys(lists)) {
		e.evaluateList(setting, lists[setting], compared)
	}
}

// findUnconnectedServer detects a half-finished installation on a pair of
// mailbox servers, in which only the second server has been connected. It
// returns the first server's member, or nil.
//
// The installation ends with running "mailraft host connect" on the second
// server and then on the first. Each run adds both servers' addresses to the
// local member's relay-networks, but only the run on the first server creates
// the database. In between, the cluster has a witness but no database, and the
// first server's address is only in the second server's relay-networks.
func (e *evaluator) findUnconnectedServer(relayNetworks membersByValue) *api.MemberInfo {
	hasWitness := slices.ContainsFunc(e.Members, func(m api.MemberInfo) bool { return m.Witness })
	if !hasWitness || len(e.Databases) > 0 {
		return nil
	}

	for i, m := range e.Members {
		addr, _ := netip.ParseAddrPort(m.Address) // in a pair, members use IP addresses rather than hostnames
		// relay-networks holds CIDR prefixes, so 192.0.2.1 appears as 192.0.2.1/32.
		trustedBy := relayNetworks[netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen()).String()]
		hasSettings := e.reports[m.ID].Settings.Values != nil
		if hasSettings && len(trustedBy) == 1 && trustedBy[0] != m.Name {
			return &e.Members[i]
		}
	}
	return nil
}

// recordValue records that member uses value for setting.
func recordValue(settings map[string]membersByValue, setting, value, member string) {
	if settings[setting] == nil {
		settings[setting] = membersByValue{}
	}
	settings[setting][value] = append(settings[setting][value], member)
}

// evaluateValue adds a problem if a setting has more than one value, listing
// the members that use each.
func (e *evaluator) evaluateValue(setting string, members membersByValue) {
	if len(members) < 2 {
		return
	}

	var parts []string
	for _, value := range slices.Sorted(maps.Keys(members)) {
		parts = append(parts, value+" on "+strings.Join(members[value], ", "))
	}
	e.warn(settingsDiffer + setting + " is " + strings.Join(parts, ", and "))
}

// evaluateList adds a problem for each list item that's missing on some of the
// compared members.
func (e *evaluator) evaluateList(setting string, members membersByValue, compared []string) {
	for _, item := range slices.Sorted(maps.Keys(members)) {
		hasItem := func(name string) bool { return slices.Contains(members[item], name) }
		missingOn := slices.DeleteFunc(slices.Clone(compared), hasItem)
		if len(missingOn) > 0 {
			e.warn(settingsDiffer + setting + " is missing " + item + " on " + strings.Join(missingOn, ", "))
		}
	}
}
