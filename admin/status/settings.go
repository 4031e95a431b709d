package status

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"mailraft/admin/api"
)

// Each member has its own configuration file, so an administrator easily forgets a change on one host. The members therefore
// report the settings that should be the same everywhere, and this file compares them. A setting is either a single value, which
// must be equal on all members, or a list, whose items every member must have.

const settingsDiffer = "settings differ between members: "

// membersByValue has, for each value of one setting, the names of the members that have this value.
type membersByValue map[string][]string

// judgeSettings reports settings that differ between the members.
func (j *judgement) judgeSettings() {
	values := map[string]membersByValue{} // by the name of the setting
	lists := map[string]membersByValue{}  // by the name of the setting; each item of a list counts as a value
	var compared []string

	for _, m := range j.Members { // in the order of their names
		settings := j.reports[m.ID].Settings
		if settings.Values == nil || m.Witness {
			continue // the member has not replied, or it only votes and needs no settings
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

	// The last step of an installation makes the settings equal.
	if m := j.findUnconnectedServer(lists["relay-networks"]); m != nil {
		j.warn("installation is incomplete: "+m.Name+" is not connected", advise("Connect this server", connectHost).on(hostOf(m)))
		return
	}

	for _, setting := range slices.Sorted(maps.Keys(values)) {
		j.judgeValue(setting, values[setting])
	}
	for _, setting := range slices.Sorted(maps.Keys(lists)) {
		j.judgeList(setting, lists[setting], compared)
	}
}

// findUnconnectedServer returns the first server of a new site if only the second one is connected, or else nil. Such a site has
// a witness and no database yet, and only the second server trusts the Postfix of the first.
func (j *judgement) findUnconnectedServer(relayNetworks membersByValue) *api.MemberInfo {
	hasWitness := slices.ContainsFunc(j.Members, func(m api.MemberInfo) bool { return m.Witness })
	if !hasWitness || len(j.Databases) > 0 {
		return nil
	}

	for i, m := range j.Members {
		addr, _ := netip.ParseAddrPort(m.Address) // the hosts of a site have IP addresses
		trusting := relayNetworks[netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen()).String()]
		hasSettings := j.reports[m.ID].Settings.Values != nil
		if hasSettings && len(trusting) == 1 && trusting[0] != m.Name {
			return &j.Members[i]
		}
	}
	return nil
}

// recordValue records that a member has a value for a setting.
func recordValue(settings map[string]membersByValue, setting, value, member string) {
	if settings[setting] == nil {
		settings[setting] = membersByValue{}
	}
	settings[setting][value] = append(settings[setting][value], member)
}

// judgeValue reports a setting that has more than one value, and says which members have which.
func (j *judgement) judgeValue(setting string, members membersByValue) {
	if len(members) < 2 {
		return
	}

	var parts []string
	for _, value := range slices.Sorted(maps.Keys(members)) {
		parts = append(parts, value+" on "+strings.Join(members[value], ", "))
	}
	j.warn(settingsDiffer + setting + " is " + strings.Join(parts, ", and "))
}

// judgeList reports each item of a list that some of the compared members lack.
func (j *judgement) judgeList(setting string, members membersByValue, compared []string) {
	for _, item := range slices.Sorted(maps.Keys(members)) {
		hasItem := func(name string) bool { return slices.Contains(members[item], name) }
		lacking := slices.DeleteFunc(slices.Clone(compared), hasItem)
		if len(lacking) > 0 {
			j.warn(settingsDiffer + setting + " is missing " + item + " on " + strings.Join(lacking, ", "))
		}
	}
}
