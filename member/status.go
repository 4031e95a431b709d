package member

import (
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/cluster/link"
	"mailraft/deliver"
	"mailraft/internal/mail"
	"mailraft/internal/pressure"
	"mailraft/member/report"
	"mailraft/member/statehash"
)

// Any member can serve "mailraft status". It collects a report from each member
// and passes them to package admin/status for evaluation. This file builds the
// local report and fetches the others.

// Ready returns the checks that determine whether this member accepts mail. It
// implements admin.Host.
func (h adminHost) Ready() []api.Check { return report.Checks(&h.cfg, h.queue, h.greeter) }

// Reports returns the reports of this member and every other member that
// responds. It implements admin.Host.
func (h adminHost) Reports(ctx context.Context) api.Reports {
	return api.Reports{Self: h.id.ID, ByMember: h.collectReports(ctx)}
}

// memberStatus returns this member's status, given the state of its delivery
// destinations.
func (m *Member) memberStatus(destinations []deliver.DestinationStatus) api.MemberStatus {
	raft := m.node.Stats()
	number := func(name string) uint64 {
		n, _ := strconv.ParseUint(raft[name], 10, 64)
		return n
	}

	leader, _ := m.node.Leader()
	applied, appliedAt := m.fsm.Applied()
	last := number("last_log_index")
	disk := m.content.Stats()
	faults := m.faults.List()

	s := api.MemberStatus{
		ID:           m.id.ID,
		Name:         m.id.Name,
		Version:      Version,
		Role:         report.RaftRole(raft["state"]),
		Leader:       leader,
		Term:         number("term"),
		CommitIndex:  number("commit_index"),
		AppliedIndex: applied,
		// The state machine doesn't see every kind of log entry, so also
		// consider Raft's own applied index.
		Lag:             last - min(last, max(applied, number("applied_index"))),
		LeaseLeft:       mail.DurationOf(max(m.node.Lease().Remaining(), 0)),
		DiskFree:        disk.Free,
		DiskTotal:       report.DiskTotal(m.cfg.Dir),
		ContentBytes:    disk.Bytes,
		ContentSegments: disk.Segments,
		Refill:          api.Refill(m.repair.Progress()),
		Scrub:           api.Scrub(m.repair.ScrubProgress()),
		StateBytes:      m.stores.State.Size(),
		LogBytes:        m.stores.Log.FileSize(),
		TrackedSince:    m.tracker.Oldest(),
		SMTPCerts:       report.Certificates(m.smtpPorts.Certificates),
		CertNotAfter:    mail.At(m.id.Credentials().Cert.Leaf.NotAfter),
		Pressure:        report.Pressure(m.Pressure()),
		Sessions:        m.smtp.Counts().Open,
		Uptime:          mail.DurationOf(time.Since(m.started)),
		Draining:        m.queue.Stopping(), // shutting down
		Milters:         report.Milters(m.milters),
		CopyErrors:      report.CopyErrors(m.mailboxWatch),
		Unusable:        report.UnusableDestinations(m.fsm, m.id.ID, destinations, m.resolver.FailingSince()),
		Faults:          mail.ProblemTexts(faults),
		FaultDetails:    faults,
		Notices:         append(m.greeter.Notices(), m.gatekeeper.Notices()...),
	}
	_, s.IsLeftOut = m.greeter.Restriction()

	if leader == 0 { // the state can't advance without a leader, so report how stale it is
		s.StateAge = mail.DurationOf(max(cluster.WallNow().Sub(appliedAt), 0))
	}
	return s
}

const reportTimeout = time.Second

// localReport returns this member's contribution to the cluster status.
func (m *Member) localReport() api.MemberReport {
	// Destinations that other members are delivering to for us get a notice rather
	// than being shown as down.
	destinations, notices := report.SplitDetours(m.queue, m.deliverer.Destinations())
	totals := m.countMail()
	shortages := report.Shortages(m.smtp, m.clusterPort, m.deliverer)
	verifyWarnings := m.recipientVerifier.Problems()
	// A standalone member is one that wasn't started by systemd, which sets
	// NOTIFY_SOCKET.
	r := api.MemberReport{
		Accepted:       totals.Accepted,
		Delivered:      totals.Delivered,
		IsStandalone:   os.Getenv("NOTIFY_SOCKET") == "",
		IsPod:          os.Getenv("KUBERNETES_SERVICE_HOST") != "",
		ConfigFile:     m.cfg.File(),
		MemberStatus:   m.memberStatus(destinations),
		Alert:          m.alerter.Last(),
		AcceptRate:     m.smtp.Counts().PerSecond,
		Out:            report.Outflows(destinations, m.resolver.FailingSince()),
		Bouncing:       report.BounceRuns(m.fsm, m.deliverer.BounceRuns()),
		Shortages:      mail.ProblemTexts(shortages),
		VerifyWarnings: mail.ProblemTexts(verifyWarnings),
		WarningDetails: slices.Concat(shortages, verifyWarnings),
		Unreachable:    m.disconnectedPeers(),
		Hashes:         statehash.Report(m.fsm),
		Applications:   m.reportApplications(),
	}

	r.Connected = slices.Sorted(maps.Keys(m.connectedPeers()))
	// The greeter gives a reason if our data is too old for us to vote.
	reason, _ := m.greeter.Restriction()
	r.RolledBack = reason != ""
	if !m.id.Witness {
		// Include the SMTP settings that should be the same on every member, so
		// that the status can point out differences.
		r.Settings.Values, r.Settings.Lists = m.cfg.SMTP.Shared(m.users)
	}

	// SplitDetours has already returned a notice for a restart loop.
	if m.inFlight.IsFlapping() && !m.inFlight.InRestartLoop() {
		notices = append(notices, mail.Problemf("restarts", "", "keeps restarting").WithFixes(report.ShowCrashes))
	}
	// We ping other members to detect a dead host quickly. If one is connected
	// but our pings fail, something like a firewall rule is probably blocking
	// them.
	for _, peer := range m.fsm.Settings().Members {
		if slices.Contains(r.Connected, peer.ID) && m.hostDetector.IsBlocked(peer.ID) {
			const text = "cannot ping %s, so a host failure may go undetected until failover-after expires; " +
				"make sure %s accepts two new connections per second from each member, each within half a second"
			notices = append(notices, mail.Problemf("blocked-pings", peer.Name, text, peer.Name, peer.Addr))
		}
	}
	// Report a corrupt log or state. The suggested fix depends on the number of voters.
	notices = append(notices, m.id.DescribeDamage(len(m.fsm.Settings().Boundary.Voters))...)
	notices = append(notices, m.settingsFile.Problems()...)
	notices = append(notices, m.credentialNotices()...)
	notices = append(notices, m.missingSectionNotices()...)
	diskDelay := m.stores.ContentWrites.Latency()
	// r.Notices already holds the greeter's notices, from memberStatus.
	for _, p := range append(notices, report.DegradationNotices(m.queue, diskDelay)...) {
		r.Notices = append(r.Notices, api.Notice{Member: r.ID, Name: r.Name, MemberProblem: p})
	}

	r.Refusal = report.RejectionReason(adminHost{m}.Ready(), m.milters, m.smtpPorts, m.queue, diskDelay)
	if r.Leader == r.ID {
		r.LeaderView = report.LeaderView(m.node, m.activeManager)
		_, r.LeaderView.RequestDelayReason = pressure.Highest(m.memberPressures())
	}
	return r
}

// disconnectedPeers returns the members whose content replication connection is
// down, and how long each has been disconnected.
func (m *Member) disconnectedPeers() map[mail.MemberID]mail.Duration {
	downtimes := map[mail.MemberID]mail.Duration{}
	for _, p := range m.replica.Stats().Peers {
		if !p.Connected {
			downtimes[p.ID] = mail.DurationOf(p.Downtime)
		}
	}
	return downtimes
}

// collectReports returns this member's report along with those of the leader
// and every member whose content replication connection is up. Those that don't
// respond within reportTimeout are omitted.
//
// If we have no lease, we may be isolated, so it asks all members, to see
// whether mail is flowing without us.
func (m *Member) collectReports(ctx context.Context) map[mail.MemberID]api.MemberReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()

	own := m.localReport()
	// connectedPeers and peerContacts each return a new map.
	peers := m.connectedPeers()
	if own.LeaseLeft == 0 {
		peers = m.peerContacts()
	}
	if leader, addr := m.node.Leader(); leader != 0 && leader != m.id.ID {
		peers[leader] = addr // the leader may respond even if its content connection is down
	}
	all, failures := reportMethod.CallAll(ctx, m.caller, peers, link.None{})

	// Track how long each member has been failing to respond. The streak also
	// ends if we didn't ask the member this time.
	own.Unanswered = map[mail.MemberID]mail.Duration{}
	for id := range m.peerContacts() {
		if failures[id] == nil {
			m.reportFailures.Delete(id)
			continue
		}
		m.log.Debug("cannot fetch member report", "member", id, "error", failures[id])
		stored, _ := m.reportFailures.Load(id)
		before, _ := stored.(failureStreak)
		s := before.extend(time.Now())
		m.reportFailures.Store(id, s)
		own.Unanswered[id] = mail.DurationOf(s.last.Sub(s.first))
	}

	own.ConfigFiles = m.rememberConfigFiles(all)
	all[m.id.ID] = own
	return all
}

// rememberConfigFiles records the configuration file in each report, and returns
// all those known so far. The advice for restarting a member needs its path just
// when the member can no longer be asked. Paths are only kept in memory, so the
// advice has a placeholder for a member that hasn't reported since we started.
func (m *Member) rememberConfigFiles(reports map[mail.MemberID]api.MemberReport) map[mail.MemberID]string {
	for id, r := range reports {
		m.configFiles.Store(id, r.ConfigFile)
	}
	files := map[mail.MemberID]string{}
	for id, file := range m.configFiles.Range {
		files[id.(mail.MemberID)] = file.(string)
	}
	return files
}

// failureStreak holds the times of the first and last of a member's consecutive
// failures to send its report.
type failureStreak struct{ first, last time.Time }

// extend returns s with another failure at now. A long gap starts a new streak,
// since the member may have been healthy while nobody was checking.
func (s failureStreak) extend(now time.Time) failureStreak {
	const maxGap = 10 * time.Minute // longer than a typical monitoring interval
	if now.Sub(s.last) > maxGap {
		s.first = now
	}
	s.last = now
	return s
}
