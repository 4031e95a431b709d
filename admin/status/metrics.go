package status

import (
	"context"
	"runtime"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/prometheus/client_golang/prometheus"
)

// descriptions has the descriptions of all metrics below.
var descriptions []*prometheus.Desc

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("mailraft_"+name, help, labels, nil)
	descriptions = append(descriptions, d)
	return d
}

// The metrics of the boundary and the member. All are gauges.
var (
	descHealth    = newDesc("health", "Health of the boundary: 0 healthy, 1 degraded, 2 critical.")
	descAnswer    = newDesc("answer", "1 for yes, 0.5 for yes with an exception, 0 for no: Do the members accept mail (accepted)? Is mail for the mailbox databases delivered (delivered)? May another disk fail without loss of mail (protected)? Missing before the boundary is complete.", "question")
	descStateAge  = newDesc("state_age_seconds", "Age of the replicated state that this member knows. 0 while there is a leader. Otherwise, metrics from this state are missing.")
	descReady     = newDesc("ready", "1 if the member meets this condition for accepting mail.", "check")
	descMembers   = newDesc("members", "Members, by state.", "state")
	descTolerance = newDesc("failure_tolerance", "Voters that may fail without stopping the boundary.")

	descMessages            = newDesc("messages", "Active messages. A message counts for each database with pending recipients. Mail for other servers has the database none.", "state", "database")
	descBytes               = newDesc("messages_bytes", "Size of active messages.", "state", "database")
	descOldest              = newDesc("oldest_message_age_seconds", "Age of the oldest active message.", "state", "database")
	descQueuesSuspended     = newDesc("queues_suspended", "Queues that an administrator has suspended.")
	descDestinationDown     = newDesc("destination_down", "1 if mail waits for a destination, and its server accepts none. Missing while no mail waits. All domains that are found by MX records are the destination relay/mx:.", "queue")
	descNoShadow            = newDesc("messages_without_shadow", "Active messages without a shadow server.")
	descFewer               = newDesc("messages_fewer_copies", "Active messages that may be on fewer members than a majority.")
	descDeliveries          = newDesc("safetynet_deliveries", "Deliveries in the Safety Net. Missing after the start of the member until they are counted.", "database")
	descOldestDelivery      = newDesc("safetynet_oldest_seconds", "Age of the oldest delivery in the Safety Net.", "database")
	descSafetyNetHeld       = newDesc("safetynet_held", "1 if nothing in the Safety Net expires, because there was no quorum for a long time.")
	descSafetyNetPins       = newDesc("safetynet_pins", "Open resubmit requests that need deliveries older than the hold time.")
	descTruncated           = newDesc("scan_truncated", "1 if there are more active messages than were counted for these metrics.", "of")
	descRequests            = newDesc("resubmit_requests", "Resubmit requests, by state. Requests that ended are counted until request-retention is over.", "state")
	descResubmitted         = newDesc("resubmit_recipients", "Recipients of open resubmit requests: sent, delivered, failed, or waiting for a member that is down.", "outcome")
	descDatabases           = newDesc("databases", "Mailbox databases, by state.", "state")
	descCopyHealthy         = newDesc("copy_healthy", "1 if a majority of the members finds the copy healthy, 0 if it is dead. Missing while nothing is known.", "database", "copy")
	descCopyActive          = newDesc("copy_active", "1 for the active copy of a database.", "database", "copy")
	descCopyBehind          = newDesc("copy_behind_seconds", "Time since a passive copy was last known to be complete.", "database", "copy")
	descCopyStale           = newDesc("copy_stale", "1 if a passive copy has stopped following the active one.", "database", "copy")
	descCopyFailures        = newDesc("copy_failed_mailboxes", "Mailboxes that could not be replicated to a passive copy.", "database", "copy")
	descActivation          = newDesc("database_activation", "Activation number of a database.", "database")
	descActivationSuspended = newDesc("activation_suspended", "1 if the automatic activation of a database is suspended.", "database")

	descIsLeader    = newDesc("raft_is_leader", "1 on the leader.")
	descHasLeader   = newDesc("raft_has_leader", "1 if the member knows a leader.")
	descTerm        = newDesc("raft_term", "Raft term.")
	descCommitted   = newDesc("raft_commit_index", "Index up to which the member knows the log to be committed.")
	descApplied     = newDesc("raft_applied_index", "Index up to which the member has applied the log.")
	descLag         = newDesc("raft_lag_entries", "Log entries that the member has not applied yet.")
	descLogBytes    = newDesc("raft_log_bytes", "Size of the Raft log.")
	descPeerApplied = newDesc("raft_peer_applied_index", "Index up to which a member has applied the log, as measured by the leader.", "peer")
	descClockOffset = newDesc("clock_offset_seconds", "Difference between the clocks of a member and the leader.", "peer")
	descTimeTrusted = newDesc("time_trusted", "1 if the clocks of a majority agree.")
	descTimeAhead   = newDesc("time_ahead_seconds", "How far the time of the boundary is ahead of the members' clocks.")
	descLease       = newDesc("lease_seconds", "Remaining time of the member's lease, 0 without a lease.")

	descBuild         = newDesc("build_info", "Always 1. The labels have the versions.", "version", "go_version")
	descUptime        = newDesc("uptime_seconds", "Time since the member started.")
	descSessions      = newDesc("smtp_sessions", "Open SMTP sessions.")
	descCertificate   = newDesc("tls_cert_expiry_seconds", "Time until the member's own certificate expires.", "role")
	descDiskFree      = newDesc("disk_free_bytes", "Free space on the disk of the data directory.")
	descDiskTotal     = newDesc("disk_total_bytes", "Size of the disk of the data directory.")
	descContentBytes  = newDesc("content_bytes", "Size of stored content.")
	descSegments      = newDesc("content_segments", "Files with stored content.")
	descMissing       = newDesc("content_missing", "Contents that messages need and the member lacks.")
	descStateBytes    = newDesc("state_bytes", "Size of the state tables.")
	descPressure      = newDesc("pressure_level", "Level of back pressure: 0 normal, 1 medium (resubmission waits), 2 high (no new mail is accepted).", "resource")
	descPressureValue = newDesc("pressure_value", "Value that determines the level: free bytes (disk), used bytes (memory), active messages (queue).", "resource")
	descPressureLimit = newDesc("pressure_limit", "Limit at which a level of back pressure begins.", "resource", "level")
	descPressureLeft  = newDesc("pressure_left", "Distance from the value to the next limit, 0 at the level high.", "resource")
)

// collector implements prometheus.Collector. It reads the status when metrics are requested.
type collector struct{ r *Reporter }

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range descriptions {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	v := c.r.State.View()
	defer v.Close()
	g := gauges(ch)
	q := c.r.scans.recentQueue(v)
	st := c.r.collectStatus(ctx, v, q, c.r.describeDatabases(v))
	g.set(descHealth, float64(api.HealthCode(st.Health)))
	g.set(descTolerance, float64(st.Boundary.Tolerance))
	for _, a := range st.Answers.List() {
		if n, ok := answerNumbers[a.Value]; ok {
			g.set(descAnswer, n, a.Name)
		}
	}
	g.set(descStateAge, st.Member.StateAge.Std().Seconds())
	for _, check := range st.Checks {
		g.set(descReady, boolValue(check.OK), string(check.Name))
	}
	g.sendMembers(st.Members)
	g.sendMember(&st.Member)
	g.sendPressure(&st.Member.Pressure)
	if st.Member.Leader == 0 {
		return // the rest is from the state, which is old
	}
	g.sendDatabases(st.Databases)
	g.sendRequests(&st.Requests)
	g.sendQueue(q)
	g.sendDestinations(&st)
	g.sendSafetyNet(&st.SafetyNet)
	g.sendDeliveries(v, c.r.State.Coverage())
}

var answerNumbers = map[string]float64{api.ValueOK: 1, api.ValueWarn: 0.5, api.ValueNo: 0}

// gauges receives the values of metrics.
type gauges chan<- prometheus.Metric

func (g gauges) set(d *prometheus.Desc, v float64, labels ...string) {
	g <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func (g gauges) sendMembers(members []api.MemberInfo) {
	states := map[string]int{"up": 0, "down": 0, "draining": 0, "drained": 0, "retired": 0}
	for _, m := range members {
		states[m.State]++
		if m.Progress != nil {
			g.set(descPeerApplied, float64(m.Progress.AppliedIndex), m.Name)
			g.set(descClockOffset, m.Progress.ClockOffset.Std().Seconds(), m.Name)
		}
	}
	for state, n := range states {
		g.set(descMembers, float64(n), state)
	}
}

func (g gauges) sendMember(m *api.MemberStatus) {
	g.set(descBuild, 1, m.Version, runtime.Version())
	g.set(descUptime, m.Uptime.Std().Seconds())
	g.set(descSessions, float64(m.Sessions))
	if m.CertNotAfter != 0 {
		g.set(descCertificate, m.CertNotAfter.Sub(mail.At(time.Now())).Seconds(), "member")
	}
	g.set(descIsLeader, boolValue(m.Leader == m.ID && m.ID != 0))
	g.set(descHasLeader, boolValue(m.Leader != 0))
	g.set(descTerm, float64(m.Term))
	g.set(descCommitted, float64(m.CommitIndex))
	g.set(descApplied, float64(m.AppliedIndex))
	g.set(descLag, float64(m.Lag))
	g.set(descLogBytes, float64(m.LogBytes))
	g.set(descTimeTrusted, boolValue(m.TimeTrusted))
	g.set(descTimeAhead, m.TimeAhead.Std().Seconds())
	g.set(descLease, m.LeaseLeft.Std().Seconds())
	g.set(descDiskFree, float64(m.DiskFree))
	g.set(descDiskTotal, float64(m.DiskTotal))
	g.set(descContentBytes, float64(m.ContentBytes))
	g.set(descSegments, float64(m.ContentSegments))
	g.set(descMissing, float64(m.ContentMissing))
	g.set(descStateBytes, float64(m.StateBytes))
}

func (g gauges) sendPressure(p *api.Pressure) {
	for i := range p.Resources {
		r := &p.Resources[i]
		if r.Unknown {
			continue
		}
		g.set(descPressure, float64(slices.Index(api.PressureLevels, r.Level)), r.Name)
		g.set(descPressureValue, float64(r.Value), r.Name)
		if r.HasLimit() {
			g.set(descPressureLimit, float64(r.Medium), r.Name, api.PressureMedium)
			g.set(descPressureLimit, float64(r.High), r.Name, api.PressureHigh)
			g.set(descPressureLeft, float64(r.Headroom), r.Name)
		}
	}
}

func (g gauges) sendDatabases(list []api.Database) {
	states := map[string]int{}
	for i := range list {
		d := &list[i]
		states[string(d.State())]++
		g.set(descActivation, float64(d.Activation), d.Name)
		g.set(descActivationSuspended, boolValue(d.Suspended != nil), d.Name)
		for _, c := range d.Copies {
			g.set(descCopyActive, boolValue(c.Name == d.Active), d.Name, c.Name)
			if r := c.Replication; r != nil {
				g.set(descCopyBehind, r.Behind.Std().Seconds(), d.Name, c.Name)
				g.set(descCopyStale, boolValue(r.Stale), d.Name, c.Name)
				g.set(descCopyFailures, float64(r.Failures), d.Name, c.Name)
			}
			if c.Health != nil {
				g.set(descCopyHealthy, boolValue(c.Health.Healthy), d.Name, c.Name)
			}
		}
	}
	for _, s := range api.DatabaseStates() {
		g.set(descDatabases, float64(states[string(s)]), string(s))
	}
}

func (g gauges) sendRequests(r *api.RequestsInfo) {
	for s := tables.RequestRunning; s <= tables.RequestFailed; s++ {
		g.set(descRequests, float64(r.States[s.String()]), s.String())
	}
	outcomes := map[string]int{"sent": 0, "delivered": 0, "failed": 0, "waiting": 0}
	for i := range r.Items {
		x := &r.Items[i]
		outcomes["sent"] += x.Sent
		outcomes["delivered"] += x.Delivered
		outcomes["failed"] += x.Failed
		for _, w := range x.Waiting {
			outcomes["waiting"] += w.Count
		}
	}
	for outcome, n := range outcomes {
		g.set(descResubmitted, float64(n), outcome)
	}
}

func (g gauges) sendQueue(q *queueScan) {
	for labels, sum := range q.sums {
		g.set(descMessages, float64(sum.messages), labels.state, labels.database)
		g.set(descBytes, float64(sum.bytes), labels.state, labels.database)
		g.set(descOldest, q.now.Sub(sum.oldest).Seconds(), labels.state, labels.database)
	}
	g.set(descNoShadow, float64(q.total.NoShadow))
	g.set(descFewer, float64(q.total.FewerCopies))
	g.set(descTruncated, boolValue(q.total.Truncated), "queue")
}

func (g gauges) sendDestinations(st *api.Status) {
	g.set(descQueuesSuspended, float64(len(st.Suspensions)))
	for _, f := range st.Flow.Out {
		accepts := f.State != api.FlowDown && f.State != api.FlowSlow || f.Rate > 0
		g.set(descDestinationDown, boolValue(!accepts), string(f.Queue))
	}
}

// sendDeliveries sends nothing until the deliveries are counted, which takes a moment after the start.
func (g gauges) sendDeliveries(v *tables.View, sums *coverage.Sums) {
	if !sums.Complete() {
		return
	}
	now := v.Tables.Applied().Time
	for d := range v.Databases() {
		g.set(descDeliveries, float64(sums.Total(d.Name).Deliveries), d.Name)
		if oldest := sums.Oldest(v.Tables, d.Name); oldest != 0 {
			g.set(descOldestDelivery, now.Sub(oldest).Seconds(), d.Name)
		}
	}
}

func (g gauges) sendSafetyNet(n *api.SafetyNetInfo) {
	g.set(descSafetyNetHeld, boolValue(n.Held != nil))
	g.set(descSafetyNetPins, float64(len(n.Pins)))
}
