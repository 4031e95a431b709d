package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
)

// All members apply the same log, so they should have the same state. If a bug or a bad disk makes the states differ, the members
// treat the same mail differently. For example, one member accepts a recipient that another member refuses.
//
// To detect this, each member hashes its state at certain log entries, which are called marks (see member/statehash), and reports
// its latest hashes. Only hashes at the same mark are compared, so a member that is slow or behind causes no alarm.

const statesDiffer = "member states have diverged"

// judgeStates reports members whose state differs from that of the others.
func (j *judgement) judgeStates() {
	mark, groups := j.groupByState()
	if len(groups) < 2 {
		return
	}

	var parts []string
	compared := 0
	for _, group := range groups {
		parts = append(parts, joinNames(group))
		compared += len(group)
	}
	p := problem{
		key:      statesDiffer,
		text:     fmt.Sprintf("%s at log entry %d: %s", statesDiffer, mark.Index, strings.Join(parts, " vs. ")),
		headline: "Member states have diverged, so members may handle the same mail differently.",
	}

	// The largest group keeps its state. But if that group is no majority, the members that were not compared could still make
	// another group the largest. Then do not advise erasing any member.
	kept, differing := groups[0], slices.Concat(groups[1:]...)
	hasMajority := len(kept) > len(j.Members)/2
	if !hasMajority && compared < len(j.Members) {
		p.remedies = []remedy{advise("Once all members are running, compare again to see which one differs", "mailraft state hash")}
		j.add(p)
		return
	}

	p.text = fmt.Sprintf("state on %s differs from %s at log entry %d", joinNames(differing), joinNames(kept), mark.Index)
	p.headline = fmt.Sprintf("The state on %s differs from %s, so they may handle the same mail differently.",
		joinNames(differing), joinNames(kept))

	// The remedy is for one member at a time, so that the others keep their quorum.
	first := differing[0]
	p.remedies = []remedy{
		advise("Once all members are running the same version, stop "+first.Name, "systemctl stop mailraft").on(hostOf(first)),
		replaceMember("Then rejoin it with an empty data directory, keeping the old one", first.Name),
	}
	j.add(p)
}

// groupByState returns the mark at which most members have a hash, and these members in groups with equal hashes, the
// largest group first. It prefers the newest mark, so a difference ends when all members agree again.
func (j *judgement) groupByState() (chosen api.Mark, groups [][]*api.MemberInfo) {
	// Choose the mark.
	counts := map[api.Mark]int{}
	for _, m := range j.Members {
		for _, h := range j.reports[m.ID].Hashes {
			counts[h.Mark]++
		}
	}
	for mark, count := range counts {
		hasMoreMembers := count > counts[chosen]
		winsTie := count == counts[chosen] && mark.Index > chosen.Index
		if hasMoreMembers || winsTie {
			chosen = mark
		}
	}

	// Group the members by their hash at that mark.
	byHash := map[string][]*api.MemberInfo{}
	for i, m := range j.Members {
		hashes := j.reports[m.ID].Hashes
		if k := slices.IndexFunc(hashes, func(h api.MarkHash) bool { return h.Mark == chosen }); k >= 0 {
			byHash[hashes[k].Hash] = append(byHash[hashes[k].Hash], &j.Members[i])
		}
	}
	return chosen, slices.SortedFunc(maps.Values(byHash), func(a, b []*api.MemberInfo) int {
		return cmp.Or(len(b)-len(a), cmp.Compare(a[0].Name, b[0].Name))
	})
}

func joinNames(members []*api.MemberInfo) string {
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	return strings.Join(names, ", ")
}
