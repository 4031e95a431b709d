package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/admin/api"
)

// This file detects divergence in the replicated state. All members apply the
// same log, so their states should be identical. If a bug or a bad disk makes
// them diverge, members will handle the same mail differently. For example, one
// might accept a recipient that another rejects.
//
// Each member hashes its state at designated log entries, called marks (see
// member/statehash), and reports its latest hashes. We only compare hashes
// taken at the same mark, so a slow or lagging member doesn't cause a false
// alarm.

const statesDiffer = "member states have diverged"

// evaluateStateHashes adds a problem if the members' state hashes disagree.
func (e *evaluator) evaluateStateHashes() {
	mark, groups := e.groupByState()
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

	// The fix is to keep the largest group's state and rejoin the other members
	// with empty data directories. If that group isn't a majority, though, the
	// members we couldn't compare might change which group is largest, so don't
	// suggest discarding any member's state yet.
	kept, differing := groups[0], slices.Concat(groups[1:]...)
	hasMajority := len(kept) > len(e.Members)/2
	if !hasMajority && compared < len(e.Members) {
		p.fixes = []fix{advise("Once all members are running, compare again to see which one differs", "mailraft state hash")}
		e.add(p)
		return
	}

	p.text = fmt.Sprintf("state on %s differs from %s at log entry %d", joinNames(differing), joinNames(kept), mark.Index)
	p.headline = fmt.Sprintf("The state on %s differs from %s, so they may handle the same mail differently.",
		joinNames(differing), joinNames(kept))

	// Replace one member at a time to preserve the quorum.
	first := differing[0]
	proc := e.processOf(first)
	p.fixes = []fix{proc.adviseReplacing("Once all members are running the same version, replace the pod's volume")}
	if !proc.isPod {
		p.fixes = []fix{
			proc.advise("Once all members are running the same version, stop "+first.Name, stopMember),
			proc.adviseReplacing("Then rejoin it with an empty data directory, keeping the old one"),
		}
	}
	e.add(p)
}

var stopMember = task{
	systemd:    fix{Command: "systemctl stop mailraft"},
	standalone: fix{Command: "kill PID", Effect: "PID is the ID of its mailraft serve process."},
}

// groupByState picks the mark that the most members have a hash for, and groups
// those members by hash, largest group first. Ties go to the newest mark, so
// the problem clears once the members agree again.
func (e *evaluator) groupByState() (chosen api.Mark, groups [][]*api.MemberInfo) {
	// Pick the mark.
	counts := map[api.Mark]int{}
	for _, m := range e.Members {
		for _, h := range e.reports[m.ID].Hashes {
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
	for i, m := range e.Members {
		hashes := e.reports[m.ID].Hashes
		if k := slices.IndexFunc(hashes, func(h api.MarkHash) bool { return h.Mark == chosen }); k >= 0 {
			byHash[hashes[k].Hash] = append(byHash[hashes[k].Hash], &e.Members[i])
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
