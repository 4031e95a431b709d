package status

import (
	"context"
	"runtime"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"
	"mailraft/internal/metric"
)

// reportsTimeout limits how long a scrape waits for the other members' reports.
const reportsTimeout = 5 * time.Second

// writeMetrics exports the status as Prometheus metrics, so that monitoring and
// "mailraft status" agree about the cluster's health. The queue totals come
// from a cached scan that may be up to a minute old.
func (r *Reporter) writeMetrics(w metric.Writer) {
	ctx, cancel := context.WithTimeout(context.Background(), reportsTimeout)
	defer cancel()
	v := r.State.View()
	defer v.Close()
	q := r.scans.recentQueue(v)
	st := r.collectStatus(ctx, v, q)

	w.Gauge("health", "Cluster health: 0 healthy, 1 degraded, 2 critical.", float64(api.HealthCode(st.Health)))
	w.Gauge("failure_tolerance", "Number of member failures that the cluster can tolerate, in the worst case, without stopping any mail.",
		float64(st.Boundary.Tolerance))
	for _, a := range st.Answers.List() {
		if n, ok := answerMetricValues[a.Value]; ok {
			w.Gauge("service_status",
				"Result of a status check: 1 yes, 0.5 partly, 0 no. The checks are whether mail is being accepted (accepted), "+
					"is being delivered (delivered), and would survive another disk failure (protected). Behind "+
					"Postfix, they also include whether users can read their mail (readable) and a failover would work now (failover). "+
					"Absent if the result is unknown.",
				n, "check", a.Name)
		}
	}

	w.Gauge("state_age_seconds",
		"Age of this member's replicated state, or 0 if there is a leader. Without a leader, metrics derived from that "+
			"state are absent.",
		st.Member.StateAge.Std().Seconds())
	for _, check := range st.Checks {
		w.Gauge("ready", "1 if the member passes this readiness check for accepting mail.",
			metric.Bool(check.OK), "check", string(check.Name))
	}
	w.Gauge("time_trusted", "1 if a majority of the members' clocks agree.", metric.Bool(st.LeaderView.TimeTrusted))
	w.Gauge("time_ahead_seconds", "How far cluster time is ahead of the members' clocks.",
		st.LeaderView.TimeAhead.Std().Seconds())
	w.Counter("log_dropped_lines_total", "Log lines dropped because the log reader stalled.",
		float64(logbuffer.Stderr.Dropped()))
	writeMembers(w, st.Members)
	writeLocalMember(w, &st.Member)
	writePressure(w, &st.Member.Pressure)

	if st.Member.Leader == 0 {
		return // the remaining metrics come from the replicated state, which may be stale without a leader
	}
	writeDatabases(w, st.Databases)
	writeServerMetrics(w, &st)
	writeRequests(w, &st.Requests)
	writeQueue(w, q)
	writeApplications(w, v, q)
	writeDestinations(w, &st)
	writeSafetyNet(w, &st.SafetyNet)
	writeDeliveries(w, v, r.State.Coverage())
}

// answerMetricValues maps a status answer to the value of the "service_status" metric.
// An unknown answer (api.ValueNone) isn't exported.
var answerMetricValues = map[string]float64{api.ValueOK: 1, api.ValueWarn: 0.5, api.ValueNo: 0}

// writeMembers writes the metrics that cover all members of the cluster. A
// member's Progress comes from the leader, and is nil if the leader didn't
// respond.
func writeMembers(w metric.Writer, members []api.MemberInfo) {
	// Export unused states as 0 to avoid gaps in their time series.
	states := map[api.MemberState]int{api.MemberUp: 0, api.MemberDown: 0, api.MemberDraining: 0, api.MemberDrained: 0, api.MemberRetired: 0}
	for _, m := range members {
		states[m.State]++
		if m.Progress != nil {
			w.Gauge("raft_peer_applied_index", "Last log index applied by a member, as seen by the leader.",
				float64(m.Progress.AppliedIndex), "peer", m.Name)
			w.Gauge("clock_offset_seconds", "Offset between a member's clock and the leader's.",
				m.Progress.ClockOffset.Std().Seconds(), "peer", m.Name)
		}
	}

	for state, n := range states {
		w.Gauge("members", "Members, by state.", float64(n), "state", string(state))
	}
}

func writeLocalMember(w metric.Writer, m *api.MemberStatus) {
	w.Gauge("build_info", "Always 1, labeled with the mailraft and Go versions.",
		1, "version", m.Version, "go_version", runtime.Version())
	w.Gauge("uptime_seconds", "Time since the member started.", m.Uptime.Std().Seconds())
	w.Gauge("smtp_sessions", "Open SMTP sessions.", float64(m.Sessions))
	if m.CertNotAfter != 0 {
		w.Gauge("tls_cert_expiry_seconds", "Time until the member's own certificate expires.",
			m.CertNotAfter.Sub(mail.At(time.Now())).Seconds(), "role", "member")
	}

	w.Gauge("raft_is_leader", "1 on the leader.", metric.Bool(m.Leader == m.ID && m.ID != 0))
	w.Gauge("raft_has_leader", "1 if the member knows of a leader.", metric.Bool(m.Leader != 0))
	w.Gauge("raft_term", "Raft term.", float64(m.Term))
	w.Gauge("raft_commit_index", "Highest log index that the member knows to be committed.", float64(m.CommitIndex))
	w.Gauge("raft_applied_index", "Last log index applied by the member.", float64(m.AppliedIndex))
	w.Gauge("raft_lag_entries", "Log entries that the member has not applied yet.", float64(m.Lag))
	w.Gauge("raft_log_bytes", "Size of the Raft log.", float64(m.LogBytes))
	w.Gauge("lease_seconds", "Time left on the member's lease, or 0 if it has none.", m.LeaseLeft.Std().Seconds())

	w.Gauge("disk_free_bytes", "Free space on the data directory's disk.", float64(m.DiskFree))
	w.Gauge("disk_total_bytes", "Size of the data directory's disk.", float64(m.DiskTotal))
	w.Gauge("content_bytes", "Size of stored message content.", float64(m.ContentBytes))
	w.Gauge("content_segments", "Number of message content files.", float64(m.ContentSegments))
	w.Gauge("content_missing", "Items of message content that are needed but missing from this member.", float64(m.Refill.Missing))
	w.Gauge("state_bytes", "Size of the state tables.", float64(m.StateBytes))
}

// writePressure writes how close each of the member's resources is to its back
// pressure thresholds.
func writePressure(w metric.Writer, p *api.Pressure) {
	for _, r := range p.Resources {
		if r.Unknown {
			continue
		}
		w.Gauge("pressure_level",
			"Back pressure level: 0 normal, 1 medium (manual resubmission delayed), 2 high (new mail refused).",
			float64(slices.Index(api.PressureLevels, r.Level)), "resource", r.Name)
		w.Gauge("pressure_value",
			"Value that determines the level: free bytes (disk), used bytes (memory), active messages (queue).",
			float64(r.Value), "resource", r.Name)
		if r.HasLimit() {
			for level, limit := range map[string]int64{api.PressureMedium: r.Medium, api.PressureHigh: r.High} {
				w.Gauge("pressure_limit", "Threshold for a back pressure level.",
					float64(limit), "resource", r.Name, "level", level)
			}
			w.Gauge("pressure_headroom", "Headroom before the next threshold, or 0 if the level is high.",
				float64(r.Headroom), "resource", r.Name)
		}
	}
}

func writeDatabases(w metric.Writer, list []api.Database) {
	states := map[api.DatabaseState]int{}
	for _, d := range list {
		states[d.State()]++
		w.Gauge("database_activation", "Activation number of a database.", float64(d.Activation), "database", d.Name)
		w.Gauge("activation_suspended", "1 if automatic activation is suspended for the database.",
			metric.Bool(d.Suspended != nil), "database", d.Name)

		quarantine := 0
		if d.Quarantine != nil {
			quarantine = d.Quarantine.Count
		}
		w.Gauge("database_mailboxes_with_quarantined_mail",
			"Mailboxes with mail quarantined by replication, pending an administrator's review.",
			float64(quarantine), "database", d.Name)

		for _, c := range d.Copies {
			w.Gauge("copy_active", "1 for the active copy of a database.",
				metric.Bool(c.Name == d.Active), "database", d.Name, "copy", c.Name)
			if r := c.Replication; r != nil {
				w.Gauge("copy_behind_seconds", "Time since a passive copy was last known to be in sync.",
					r.Behind.Std().Seconds(), "database", d.Name, "copy", c.Name)
				w.Gauge("copy_stale", "1 if a passive copy is no longer keeping up with the active copy.",
					metric.Bool(r.Stale), "database", d.Name, "copy", c.Name)
				w.Gauge("copy_failed_mailboxes", "Mailboxes that could not be replicated to a passive copy.",
					float64(r.Failures), "database", d.Name, "copy", c.Name)
			}
			if c.Health != nil {
				w.Gauge("copy_healthy",
					"1 if a majority of the members consider the copy healthy, 0 if it is dead. Absent if unknown.",
					metric.Bool(c.Health.Healthy), "database", d.Name, "copy", c.Name)
			}
		}
	}

	for _, s := range api.DatabaseStates() {
		w.Gauge("databases", "Mailbox databases, by state.", float64(states[s]), "state", string(s))
	}
}

// writeRequests writes the metrics for resubmit requests. r.Items must list all
// open requests, unlike the truncated list in a published status.
func writeRequests(w metric.Writer, r *api.RequestsInfo) {
	// Loop over every state, from the first constant to the last, so that
	// unused ones are exported as 0.
	for s := tables.RequestRunning; s <= tables.RequestFailed; s++ {
		w.Gauge("resubmit_requests",
			"Resubmit requests, by state. Finished requests are counted until request-retention expires.",
			float64(r.States[s.String()]), "state", s.String())
	}

	w.Gauge("resubmit_incomplete", "Activations that could not restore mail that users may be missing.", float64(r.Incomplete))

	outcomes := map[string]int{"sent": 0, "delivered": 0, "failed": 0, "waiting": 0}
	for _, request := range r.Items {
		outcomes["sent"] += request.Sent
		outcomes["delivered"] += request.Delivered
		outcomes["failed"] += request.Failed
		for _, w := range request.Waiting {
			outcomes["waiting"] += w.Count
		}
	}

	for outcome, n := range outcomes {
		w.Gauge("resubmit_recipients",
			"Recipients of open resubmit requests: sent, delivered, failed, or waiting for a member that is down.",
			float64(n), "outcome", outcome)
	}
}

// writeQueue writes the totals for active messages (those with pending recipients).
func writeQueue(w metric.Writer, q *queueScan) {
	for labels, sum := range q.metricSums {
		w.Gauge("messages",
			"Active messages, counted once for each database with pending recipients. Mail for other servers is listed under "+
				"database none.",
			float64(sum.messages), "state", labels.state, "database", labels.database)
		w.Gauge("messages_bytes", "Size of active messages.",
			float64(sum.bytes), "state", labels.state, "database", labels.database)
		w.Gauge("oldest_message_age_seconds", "Age of the oldest active message.",
			q.now.Sub(sum.oldest).Seconds(), "state", labels.state, "database", labels.database)
	}

	for hop, h := range q.held {
		w.Gauge("messages_held", "Messages kept queued after a next hop rejected them. Absent if there are none.",
			float64(h.messages), "next_hop", hop.String())
	}
	w.Gauge("messages_without_shadow", "Active messages without a shadow server.", float64(q.total.NoShadow))
	w.Gauge("messages_under_replicated", "Active messages that may be on too few members.", float64(q.total.UnderReplicated))
	w.Gauge("messages_unavailable", "Active messages whose content is not available on any running member.", float64(q.total.Waiting))
	w.Gauge("mailboxes_stuck", "Mailboxes with deferred mail that is more than two hours old, excluding full mailboxes.",
		float64(len(q.stuckOnError.addresses)))
	w.Gauge("mailboxes_full", "Full mailboxes with deferred mail that is more than two hours old.", float64(len(q.stuckOnQuota.addresses)))
	w.Gauge("scan_truncated", "1 if there are more active messages than were counted for these metrics.",
		metric.Bool(q.total.Truncated), "of", "queue")
}

func writeDestinations(w metric.Writer, st *api.Status) {
	w.Gauge("queues_suspended", "Queues that an administrator has suspended.", float64(len(st.Suspensions)))
	for _, f := range st.Flow.Out {
		// A slow destination is one that defers mail, so it counts as down if
		// nothing is getting through.
		isDownOrSlow := f.State == api.FlowDown || f.State == api.FlowSlow
		w.Gauge("destination_down",
			"1 if mail is queued for a destination that is not accepting any. Absent if no mail is queued. All domains "+
				"routed by MX lookup share the destination relay/mx:.",
			metric.Bool(isDownOrSlow && f.Rate <= 0), "queue", string(f.Queue))
	}
}

// writeDeliveries writes the number of deliveries that the Safety Net holds for
// each database, and the age of the oldest. sums holds the running totals. They
// have to be recounted after startup, and nothing is written until that has
// finished.
func writeDeliveries(w metric.Writer, v *tables.View, sums *coverage.Sums) {
	if !sums.Complete() {
		return
	}
	now := v.Tables.Applied().Time
	for d := range v.Databases() {
		w.Gauge("safetynet_deliveries",
			"Deliveries in the Safety Net. Absent after startup until they have been counted.",
			float64(sums.Total(d.Name).Deliveries), "database", d.Name)
		if oldest := sums.Oldest(v.Tables, d.Name); oldest != 0 {
			w.Gauge("safetynet_oldest_seconds", "Age of the oldest delivery in the Safety Net.",
				now.Sub(oldest).Seconds(), "database", d.Name)
		}
	}
}

// writeSafetyNet writes the metrics that explain why the Safety Net may be
// retaining mail past its hold time. Expiry is paused after a loss of quorum
// (ExpiryPause), or if members started with their clocks far ahead
// (PausedUntil).
func writeSafetyNet(w metric.Writer, n *api.SafetyNetInfo) {
	w.Gauge("safetynet_expiry_paused", "1 if Safety Net expiry is paused after a long loss of quorum.",
		metric.Bool(n.ExpiryPause != nil || n.PausedUntil != 0))
	w.Gauge("safetynet_pins", "Open resubmit requests that need deliveries older than the hold time.", float64(len(n.Pins)))
}
