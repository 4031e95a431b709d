package status

import (
	"maps"
	"slices"
	"strings"
)

// judgeSettings reports settings that differ between the members. The settings are in a file on each host,
// so a change is easily forgotten on one host. Members without a report are ignored, and a witness needs no settings.
// A setting is a single value, which must be equal everywhere, or a list, whose items each member must have.
func (j *judgement) judgeSettings() {
	const differ = "the members have different settings: "
	values := map[string]map[string][]string{} // names of members, by setting and value
	lists := map[string]map[string][]string{}  // names of members, by setting and item
	var names []string

	for _, m := range j.Members { // in the order of their names
		settings := j.reports[m.ID].Settings
		if settings.Values == nil || m.Witness {
			continue
		}
		names = append(names, m.Name)
		for key, value := range settings.Values {
			addName(values, key, value, m.Name)
		}
		for key, items := range settings.Lists {
			for _, item := range items {
				addName(lists, key, item, m.Name)
			}
		}
	}

	for _, key := range slices.Sorted(maps.Keys(values)) {
		if len(values[key]) < 2 {
			continue
		}
		var parts []string
		for _, value := range slices.Sorted(maps.Keys(values[key])) {
			parts = append(parts, value+" on "+strings.Join(values[key][value], ", "))
		}
		j.warn(differ + key + " is " + strings.Join(parts, ", and "))
	}

	for _, key := range slices.Sorted(maps.Keys(lists)) {
		for _, item := range slices.Sorted(maps.Keys(lists[key])) {
			missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(lists[key][item], name) })
			if len(missing) > 0 {
				j.warn(differ + key + " lacks " + item + " on " + strings.Join(missing, ", "))
			}
		}
	}
}

// addName records that the member with a name has a value for the setting key.
func addName(members map[string]map[string][]string, key, value, name string) {
	if members[key] == nil {
		members[key] = map[string][]string{}
	}
	members[key][value] = append(members[key][value], name)
}
