package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// judgeSettings reports settings that differ between the members. They are in a file on each host,
// so a change is easily forgotten on one of them.
func (j *judgement) judgeSettings() {
	for _, text := range findDifferences(j.st.Members, j.reports) {
		j.warn(text)
	}
}

// findDifferences describes the settings that differ. Members without a report are ignored.
func findDifferences(members []api.MemberInfo, reports map[mail.MemberID]api.MemberReport) (differences []string) {
	values := map[string]map[string][]string{} // names of members, by setting and value
	lists := map[string]map[string][]string{}  // names of members, by setting and item
	var names []string
	for i := range members { // in the order of their names
		m := &members[i]
		settings := reports[m.ID].Settings
		if settings.Values == nil {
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
		differences = append(differences, fmt.Sprintf("the members have different settings: %s is %s", key, strings.Join(parts, ", and ")))
	}
	for _, key := range slices.Sorted(maps.Keys(lists)) {
		for _, item := range slices.Sorted(maps.Keys(lists[key])) {
			missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(lists[key][item], name) })
			if len(missing) > 0 {
				differences = append(differences, fmt.Sprintf("the members have different settings: %s lacks %s on %s", key, item, strings.Join(missing, ", ")))
			}
		}
	}
	return differences
}

func addName(members map[string]map[string][]string, key, value, name string) {
	if members[key] == nil {
		members[key] = map[string][]string{}
	}
	members[key][value] = append(members[key][value], name)
}
