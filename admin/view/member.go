package view

import (
	"cmp"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Members describes all members for administrators, in the order of their names. The replicated state alone is
// too slow to show a failure, and knows nothing about disks or connections. So Members combines the state with
// the reports that the members have just sent about themselves.
//
// A member is shown as down if the state says so, or if it has been unreachable for awayMin and does not report that it
// accepts mail. A retired member was removed or replaced, but messages still refer to it. A draining member hands its
// messages over to the others.
func Members(v *tables.View, reports api.Reports) []api.MemberInfo {
	self := reports.Own()
	leader, leaderReplied := reports.OfLeader()
	progress := leader.LeaderView.Progress
	unreachable := self.Unreachable
	if leaderReplied { // prefer the leader's view, so that all members give the same answer
		unreachable = leader.Unreachable
	}

	b, _ := v.Boundary()
	now := v.Tables.Applied().Time.Add(self.StateAge.Std()) // without a leader, the state stands still
	list := []api.MemberInfo{}

	// A gap is the time whose delivered mail was lost with a disk. It is shown at the member that has replaced the disk.
	gaps := map[mail.MemberID]*api.Gap{}
	for f := range v.Gaps() {
		gap := describeGap(f)
		gaps[f.Successor] = &gap
	}

	for m := range v.Members() {
		away := unreachable[m.ID]
		works := reports.ByMember[m.ID].AcceptsMail()
		if away.Std() < awayMin || works {
			away = 0
		}
		if self.Leader == 0 {
			m.Up = true // the state may be old, so only the connections count
		}

		info := api.MemberInfo{
			ID:                m.ID,
			Name:              m.Name,
			Site:              m.Site,
			Shard:             m.ShardNumber(),
			Witness:           m.Witness,
			Address:           m.Addr,
			SMTP:              m.SMTP,
			Host:              m.Host,
			State:             stateOfMember(m, away != 0),
			UnreachableFor:    away,
			Reach:             findReach(m.ID, reports, b.Voters),
			Role:              api.RoleNonVoter,
			Since:             m.Since,
			Joined:            m.Joined,
			CompleteIndex:     m.Complete,
			JoinedFrom:        m.JoinedFrom,
			InvitedBy:         m.InvitedBy,
			Drained:           m.Drained,
			Leaving:           m.Leaving,
			RemainingMessages: m.Remaining,
			Gap:               gaps[m.ID],
		}

		if away != 0 {
			info.Since = now.Add(-away.Std())
		}
		switch {
		case m.ID == self.Leader:
			info.Role = api.RoleLeader
		case slices.Contains(b.Voters, m.ID):
			info.Role = api.RoleVoter
		}

		if m.Retired == 0 {
			info.Contact = now.Add(-self.Unreachable[m.ID].Std())
		}
		if k := slices.IndexFunc(progress, func(p api.MemberProgress) bool { return p.ID == m.ID }); k >= 0 {
			info.Progress = &progress[k]
		}
		for _, n := range self.Notices {
			if n.Member == m.ID {
				info.Notices = append(info.Notices, n.Text)
			}
		}
		if r, ok := reports.ByMember[m.ID]; ok {
			info.Refill = &r.Refill
			info.Refusal = r.Refusal
			info.Shortages = r.Shortages
			info.VerifyWarnings = r.VerifyWarnings
			info.DiskFree, info.DiskTotal = max(r.DiskFree, 0), max(r.DiskTotal, 0) // api.DiskUnknown becomes 0
			info.Sessions = r.Sessions
		}

		list = append(list, info)
	}

	slices.SortFunc(list, func(a, b api.MemberInfo) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// findReach joins what all members that have replied know about one member.
func findReach(id mail.MemberID, reports api.Reports, voters []mail.MemberID) api.MemberReach {
	var replies int
	for from, r := range reports.ByMember {
		if from == id || slices.Contains(r.Connected, id) {
			return api.ReachHeard
		}
		if slices.Contains(voters, from) {
			replies++
		}
	}

	if replies > len(voters)/2 {
		return api.ReachUnheard
	}
	return ""
}

// awayMin is how long a member may be disconnected before it counts as down. Connections that fail
// while both members run are opened again within this time.
const awayMin = 5 * time.Second

// stateOfMember returns whether a member can serve now. In the replicated state, a member is down only
// when others take over its messages, which may be hours later.
func stateOfMember(m tables.Member, away bool) api.MemberState {
	switch {
	case m.Retired != 0:
		return api.MemberRetired
	case !m.Up || away:
		return api.MemberDown
	case m.Draining && m.Drained != 0:
		return api.MemberDrained
	case m.Draining:
		return api.MemberDraining
	}
	return api.MemberUp
}

// Gaps returns the times whose delivered mail a member has lost with its disk.
func Gaps(v *tables.View) (list []api.Gap) {
	for f := range v.Gaps() {
		list = append(list, describeGap(f))
	}
	return list
}

func describeGap(f tables.FormerMember) api.Gap {
	return api.Gap{Member: f.Name, ID: f.ID, Since: f.Joined, Until: f.At}
}
