package report

import (
	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/internal/mail"
	"mailraft/resubmit"
	"maps"
	"slices"
)

// LeaderView returns the part of the status that only the leader knows. The leader decides about failovers, so
// it knows which databases cannot fail over. It receives the heartbeats of all members, so it knows how far each
// member has applied the log, and how much its clock differs.
func LeaderView(node *cluster.Node, manager *resubmit.Manager) api.LeaderView {
	// The time in the log is trusted if the clocks of a majority agree. ahead is how far it is ahead of these clocks.
	ahead, trusted := node.Trusted()
	lv := api.LeaderView{TimeTrusted: trusted, TimeAhead: mail.DurationOf(max(ahead, 0))}
	lv.TimeBehind = mail.DurationOf(max(-ahead, 0))

	for _, x := range manager.Stuck() { // databases whose active copy is dead, and that cannot be activated elsewhere
		lv.Stuck = append(lv.Stuck, api.StuckDatabase{
			Database:          x.Database,
			Reason:            x.Reason + mail.Prefix(": ", x.Text),
			Since:             mail.At(x.Since),
			ActivationPending: x.ActivationPending,
		})
	}

	// A suspicion means that the active mailbox server of a database answers, but seems to store no mail.
	lv.Suspicions = map[string]api.Suspicion{}
	for database, x := range manager.Suspicions() {
		lv.Suspicions[database] = api.Suspicion(x)
	}

	now := cluster.BootTime()
	beats := node.Heartbeats()
	for _, id := range slices.Sorted(maps.Keys(beats)) {
		r := beats[id]
		p := api.MemberProgress{ID: r.Member, AppliedIndex: r.Applied, CompleteIndex: r.Complete, Format: r.Format}
		if r.LastLease != 0 {
			p.LastLease = mail.DurationOf(now - r.LastLease)
		}
		memberClock := r.Wall.Add(now - r.At) // advanced by the time since the heartbeat
		offset := memberClock.Sub(cluster.WallNow())
		p.ClockOffset = mail.DurationOf(offset.Abs())
		lv.Progress = append(lv.Progress, p)
	}
	return lv
}
