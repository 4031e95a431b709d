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
	"mailraft/member/report"
	"mailraft/member/statehash"
)

// "mailraft status" can ask any member. That member collects a report from each of the others, and package
// admin/status judges the reports. This file fills this member's report from its parts, and collects the others.

// Ready implements admin.Host.
func (h host) Ready() []api.Check { return report.Checks(&h.cfg, h.queue, h.greeter) }

// Reports implements admin.Host.
func (h host) Reports(ctx context.Context) api.Reports {
	return api.Reports{Self: h.id.ID, ByMember: h.collectReports(ctx)}
}

// describeSelf returns the status of this member. destinations are those of its deliverer.
func (m *Member) describeSelf(destinations []deliver.DestinationStatus) api.MemberStatus {
	raft := m.node.Stats()
	number := func(name string) uint64 {
		n, _ := strconv.ParseUint(raft[name], 10, 64)
		return n
	}

	leader, _ := m.node.Leader()
	applied, appliedAt := m.fsm.Applied()
	// For the lag, Raft's own applied index counts too, because the state machine does not see all kinds of entries.
	last := number("last_log_index")
	disk := m.content.Stats()

	s := api.MemberStatus{
		ID:              m.id.ID,
		Name:            m.cfg.Name,
		Version:         Version,
		Role:            report.RaftRole(raft["state"]),
		Leader:          leader,
		Term:            number("term"),
		CommitIndex:     number("commit_index"),
		AppliedIndex:    applied,
		Lag:             last - min(last, max(applied, number("applied_index"))),
		LeaseLeft:       mail.DurationOf(max(m.node.Lease().Left(), 0)),
		DiskFree:        disk.Free,
		DiskTotal:       report.DiskTotal(m.cfg.Dir),
		ContentBytes:    disk.Bytes,
		ContentSegments: disk.Segments,
		Refill:          api.Refill(m.repair.Progress()),
		Scrub:           api.Scrub(m.repair.ScrubProgress()),
		StateBytes:      m.stores.State.Size(),
		LogBytes:        m.stores.Log.Size(),
		TrackedSince:    m.tracker.Oldest(),
		SMTPCerts:       report.Certificates(m.ports.Certificates),
		CertNotAfter:    mail.At(m.id.Credentials().Cert.Leaf.NotAfter),
		Pressure:        report.Pressure(m.Pressure()),
		Sessions:        m.smtp.Counts().Open,
		Uptime:          mail.DurationOf(time.Since(m.started)),
		Draining:        m.queue.Stopping(),
		Milters:         report.Milters(m.milters),
		Unusable:        report.UnusableDestinations(m.fsm, m.id.ID, destinations, m.resolver.FailingSince()),
		Faults:          m.faults.List(),
		Notices:         m.greeter.Notices(),
	}

	if leader == 0 { // the state does not advance, so say how old it is
		s.StateAge = mail.DurationOf(max(cluster.WallNow().Sub(appliedAt), 0))
	}
	return s
}

// reportTime limits how long to wait for other members.
const reportTime = time.Second

// report describes this member to the member that builds the status of the boundary.
func (m *Member) report() api.MemberReport {
	destinations, notices := report.SplitDetours(m.queue, m.deliverer.Destinations())
	totals := m.countMail()
	r := api.MemberReport{
		Accepted:       totals.Accepted,
		Delivered:      totals.Delivered,
		IsStandalone:   os.Getenv("NOTIFY_SOCKET") == "",
		MemberStatus:   m.describeSelf(destinations),
		Alert:          m.alerter.Last(),
		AcceptRate:     m.smtp.Counts().PerSecond,
		Out:            report.Outflows(destinations, m.resolver.FailingSince()),
		Shortages:      report.Shortages(m.smtp, m.port, m.deliverer),
		VerifyWarnings: m.verifier.Problems(),
		Unreachable:    m.awayPeers(),
		Hashes:         statehash.Report(m.fsm),
	}

	r.Connected = slices.Sorted(maps.Keys(m.connectedPeers()))
	why, _ := m.greeter.Limits()
	r.RolledBack = why != ""
	if !m.id.Witness {
		r.Settings.Values, r.Settings.Lists = m.cfg.SMTP.Shared(m.users)
	}

	if m.inFlight.EndsEarly() && !m.inFlight.KeepsRestarting() { // the latter has its own notice
		notices = append(notices, `keeps restarting; run "journalctl -u mailraft" on its host to find out why`)
	}
	for _, peer := range m.fsm.Settings().Members {
		if slices.Contains(r.Connected, peer.ID) && m.detector.IsBlocked(peer.ID) {
			notices = append(notices, "cannot ping "+peer.Name+", so a host failure may go undetected until failover-after expires; "+
				"make sure "+peer.Addr+" accepts two new connections per second from each member, each within half a second")
		}
	}
	notices = append(notices, m.id.DescribeDamage(len(m.fsm.Settings().Boundary.Voters))...)
	diskDelay := m.stores.ContentWrites.Delay()
	for _, text := range append(notices, report.FindHandicaps(m.queue, diskDelay)...) {
		r.Notices = append(r.Notices, api.Notice{Member: r.ID, Name: r.Name, Text: text})
	}

	r.Refusal = report.FindRefusal(host{m}.Ready(), r.Milters, m.ports, m.queue, diskDelay)
	if r.Leader == r.ID {
		r.LeaderView = report.LeaderView(m.node, m.manager)
		_, r.LeaderView.RequestDelayReason = m.boundaryPressure()
	}
	return r
}

// awayPeers returns for how long the connections to other members have been
// interrupted. Connected members are left out.
func (m *Member) awayPeers() map[mail.MemberID]mail.Duration {
	away := map[mail.MemberID]mail.Duration{}
	for _, p := range m.replica.Stats().Peers {
		if !p.Connected {
			away[p.ID] = mail.DurationOf(p.Away)
		}
	}
	return away
}

// collectReports returns the reports of this member, of the leader and of all connected members.
// Members that do not answer in time are left out.
func (m *Member) collectReports(ctx context.Context) map[mail.MemberID]api.MemberReport {
	ctx, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()

	own := m.report()
	peers := m.connectedPeers()
	if own.LeaseLeft == 0 { // any member that replies can tell whether mail flows without this one
		peers = m.peerContacts()
	}
	if leader, addr := m.node.Leader(); leader != 0 && leader != m.id.ID {
		peers[leader] = addr // it may reply although the connection for content is interrupted
	}
	all, failures := reportMethod.CallAll(ctx, m.caller, peers, link.None{})

	// Note for how long each member has failed to reply.
	own.Unanswered = map[mail.MemberID]mail.Duration{}
	for id := range m.peerContacts() {
		if failures[id] == nil {
			m.unanswered.Delete(id)
			continue
		}
		m.log.Debug("cannot fetch member report", "member", id, "error", failures[id])
		stored, _ := m.unanswered.Load(id)
		before, _ := stored.(silence)
		s := before.extend(time.Now())
		m.unanswered.Store(id, s)
		own.Unanswered[id] = mail.DurationOf(s.last.Sub(s.first))
	}

	all[m.id.ID] = own
	return all
}

// silence is a series of requests that a member has not answered.
type silence struct{ first, last time.Time }

// extend returns the series with another request. After a long pause a new series begins, because the member may have
// worked while no status was asked for.
func (s silence) extend(now time.Time) silence {
	const pauseMax = 10 * time.Minute // longer than the usual interval of monitoring
	if now.Sub(s.last) > pauseMax {
		s.first = now
	}
	s.last = now
	return s
}
