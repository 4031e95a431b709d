package view

import (
	"cmp"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Members describes all members, sorted by name. It combines the replicated
// state with reports, the live status that this member has just collected from
// each member. We need both because the state is slow to reflect failures and
// has no information about disks or connections.
//
// A member is shown as down if the state says so, or if it has been unreachable
// for downThreshold and doesn't report that it's accepting mail. The list
// includes retired and draining members.
func Members(v *tables.View, reports api.Reports) []api.MemberInfo {
	self := reports.Own()
	// If the leader didn't reply, leader is the zero value and progress is empty.
	leader, leaderReplied := reports.Leader()
	progress := leader.LeaderView.Progress
	unreachable := self.Unreachable
	if leaderReplied { // prefer the leader's view, so that all members agree
		unreachable = leader.Unreachable
	}

	b, _ := v.Boundary()
	now := v.Tables.Applied().Time.Add(self.StateAge.Std()) // the state's clock stops when there's no leader, so add the state's age
	list := []api.MemberInfo{}
	gaps, drainChanges := gapsBySuccessor(v), lastDrainChanges(v)

	for m := range v.Members() {
		// unreachableFor is the time since m was last heard from, or zero if
		// it's connected. Ignore it if m has sent a report saying that it's
		// accepting mail, which shows that it's working.
		unreachableFor := unreachable[m.ID]
		acceptsMail := reports.ByMember[m.ID].AcceptsMail()
		if unreachableFor.Std() < downThreshold || acceptsMail {
			unreachableFor = 0
		}
		if self.Leader == 0 {
			m.Up = true // only a leader can update Up, so ignore it and go by unreachableFor alone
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
			State:             memberState(m, unreachableFor != 0),
			UnreachableFor:    unreachableFor,
			Reachability:      reachability(m.ID, reports, b.Voters),
			Role:              api.RoleNonVoter,
			Since:             m.Since,
			Joined:            m.Joined,
			CompleteIndex:     m.Complete,
			JoinedFrom:        m.JoinedFrom,
			InvitedBy:         m.InvitedBy,
			Drained:           m.DrainedAt,
			Leaving:           m.Leaving,
			RemainingMessages: m.Remaining,
			Gap:               gaps[m.ID],
		}

		// m.Since is when m.Up last changed. That lags behind an outage, and misses
		// drains, quick restarts and outages without a quorum.
		if unreachableFor != 0 {
			info.Since = now.Add(-unreachableFor.Std())
		} else if m.Up {
			info.Since = max(m.Since, m.DrainedAt, drainChanges[m.Name])
			if uptime := reports.ByMember[m.ID].Uptime; uptime > 0 {
				info.Since = max(info.Since, now.Add(-uptime.Std()))
			}
		}
		switch {
		case m.ID == self.Leader:
			info.Role = api.RoleLeader
		case slices.Contains(b.Voters, m.ID):
			info.Role = api.RoleVoter
		}

		// LastContact is when we last heard from m ourselves, so it doesn't use
		// the leader's view. It's now if we're connected to m.
		if !m.IsRetired() {
			info.LastContact = now.Add(-self.Unreachable[m.ID].Std())
		}
		if k := slices.IndexFunc(progress, func(p api.MemberProgress) bool { return p.ID == m.ID }); k >= 0 {
			info.Progress = &progress[k]
		}
		// Our own report lists the problems that we've noticed in any member,
		// not only in this one.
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
			info.DiskFree, info.DiskTotal = max(r.DiskFree, 0), max(r.DiskTotal, 0) // map api.DiskUnknown to 0
			info.Sessions = r.Sessions
		}

		list = append(list, info)
	}

	slices.SortFunc(list, func(a, b api.MemberInfo) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// lastDrainChanges returns when each member was last told to drain or to return to
// service, by name, if that's among the recent events.
func lastDrainChanges(v *tables.View) map[string]mail.Time {
	const maxRows = 200
	times, rows := map[string]mail.Time{}, 0
	for row := range v.BoundaryEvents(0) {
		if rows++; rows > maxRows {
			break
		}
		for _, e := range row.Events {
			if e.Object == ops.Member && (e.Action == ops.Drain || e.Action == ops.Undrain) {
				times[e.Name] = max(times[e.Name], row.At)
			}
		}
	}
	return times
}

// gapsBySuccessor returns the gaps that lost disks have left in the Safety Net,
// keyed by the member that replaced the lost one. A gap is reported until its
// mail would have expired anyway.
func gapsBySuccessor(v *tables.View) map[mail.MemberID]*api.Gap {
	gaps := map[mail.MemberID]*api.Gap{}
	for f := range v.RecentlyLostMembers() {
		gap := describeGap(f)
		gaps[f.Successor] = &gap
	}
	return gaps
}

// reachability combines all the reports to determine whether any member can
// reach member id. It returns:
//   - Reachable if id sent a report, or another member reports being connected
//     to it
//   - Unreachable if neither is true, even though a majority of voters
//     reported
//   - "" if there are too few reports to tell
func reachability(id mail.MemberID, reports api.Reports, voters []mail.MemberID) api.Reachability {
	var replies int
	for from, r := range reports.ByMember {
		if from == id || slices.Contains(r.Connected, id) {
			return api.Reachable
		}
		if slices.Contains(voters, from) {
			replies++
		}
	}

	if replies > len(voters)/2 {
		return api.Unreachable
	}
	return ""
}

// downThreshold is how long a member can be unreachable before it's shown as
// down. It allows time for two running members to reconnect after a dropped
// connection.
const downThreshold = 5 * time.Second

// memberState returns m's state for the API, treating an unreachable member as
// down. m.Up isn't enough, because it's only cleared when other members take
// over m's messages, which may be hours later.
func memberState(m tables.Member, unreachable bool) api.MemberState {
	switch {
	case m.IsRetired():
		return api.MemberRetired
	case !m.Up || unreachable:
		return api.MemberDown
	case m.Draining && m.DrainedAt != 0:
		return api.MemberDrained
	case m.Draining:
		return api.MemberDraining
	}
	return api.MemberUp
}

// LostDiskGaps returns the periods for which delivered mail is missing from a
// member's Primary Safety Net because its disk was lost.
func LostDiskGaps(v *tables.View) (list []api.Gap) {
	for f := range v.RecentlyLostMembers() {
		list = append(list, describeGap(f))
	}
	return list
}

// describeGap returns the gap left by f, which lasts from when it joined the
// cluster until it left.
func describeGap(f tables.FormerMember) api.Gap {
	return api.Gap{Member: f.Name, ID: f.ID, Since: f.Joined, Until: f.At}
}
