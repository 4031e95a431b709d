package member

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/deliver"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/resubmit"

	"golang.org/x/sys/unix"
)

// host implements admin.Host.
type host struct{ m *Member }

// Ready returns the conditions under which this member accepts mail.
func (h host) Ready() []api.Check {
	m := h.m
	v := m.fsm.View()
	defer v.Close()
	b, _ := v.Boundary()
	self, _ := v.Member(m.id.ID)
	free, pressure := m.content.Stats().Free, m.Pressure()
	settings := m.fsm.Settings()
	worst, _ := pressure.Worst()
	checks := []api.Check{
		m.checkQuorum(),
		{
			Name:    api.CheckVoters,
			OK:      b.Opened,
			Reason:  fmt.Sprintf("%d of %d voters (min-voters) have joined", len(b.Voters), v.Params().MinVoters),
			Command: "mailraft boundary token",
		},
		{Name: api.CheckMember, OK: self.Up, Reason: "the boundary has marked this member as down", Command: listMembers},
		{
			Name:    api.CheckDisk,
			OK:      free == api.DiskUnknown || free >= m.cfg.Disk.Min(),
			Reason:  fmt.Sprintf("%d bytes are free in %s, space-min is %s", free, m.cfg.Dir, m.cfg.Disk.SpaceMin),
			Command: "df -h " + m.cfg.Dir,
		},
		{
			Name:     api.CheckPressure,
			OK:       pressure.Level < resubmit.High,
			Reason:   "back pressure is high: " + pressure.Reason(),
			Resource: worst.Name,
			Command:  "mailraft queue list",
		},
		{
			Name:    api.CheckInService,
			OK:      !m.queue.Stopping() && !self.Draining,
			Reason:  "it is being drained or shut down",
			Command: listMembers,
		},
		{Name: api.CheckVoter, OK: settings.Voter(m.id.ID), Reason: "this member has no vote yet", Command: listMembers},
		{
			Name: api.CheckShadow,
			OK:   canBeShadowed(settings, m.id.ID),
			Reason: fmt.Sprintf("no other member can store copies of its messages (shadow-message-preference is %s)",
				settings.Params.ShadowMessagePreference),
			Command: listMembers,
		},
	}
	for i, c := range checks {
		if c.OK { // the other fields describe a failure
			checks[i] = api.Check{Name: c.Name, OK: true}
		}
	}
	return checks
}

const listMembers = "mailraft boundary members"

// checkQuorum checks that this member has a lease, and finds the most likely reason if it has none.
func (m *Member) checkQuorum() api.Check {
	c := api.Check{
		Name:    api.CheckQuorum,
		OK:      m.node.Lease().Valid(),
		Reason:  "no lease: no contact to a quorum, or the state lags behind",
		Command: listMembers,
	}
	if why, waits := m.greeter.Limits(); waits {
		c.Reason, c.Command = why, "mailraft boundary reinstate --help"
	} else if why != "" {
		c.Reason = "it does not vote until it has caught up: " + why
	}
	return c
}

// canBeShadowed reports whether the messages of a member can have a shadow server, or
// need none.
func canBeShadowed(s *tables.Settings, primary mail.MemberID) bool {
	return !s.Params.ShadowRedundancyEnabled || !s.Params.RejectMessageOnShadowFailure ||
		slices.ContainsFunc(s.Members, func(m tables.Member) bool { return s.CanShadow(&m, primary) })
}

// Reports implements admin.Host.
func (h host) Reports(ctx context.Context) api.Reports {
	return api.Reports{Self: h.m.id.ID, ByMember: h.m.collectReports(ctx)}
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
	last := number("last_log_index")
	disk := m.content.Stats()
	refill := api.Refill(m.repair.Progress())
	s := api.MemberStatus{
		ID:               m.id.ID,
		Name:             m.cfg.Name,
		Version:          Version,
		Role:             roleOf(raft["state"]),
		Leader:           leader,
		Term:             number("term"),
		CommitIndex:      number("commit_index"),
		AppliedIndex:     applied,
		Lag:              last - min(last, max(applied, number("applied_index"))),
		LeaseLeft:        mail.Duration(max(m.node.Lease().Left(), 0).Milliseconds()),
		DiskFree:         disk.Free,
		DiskTotal:        diskTotal(m.cfg.Dir),
		ContentBytes:     disk.Bytes,
		ContentSegments:  disk.Segments,
		ContentMissing:   int(refill.Missing),
		Refill:           refill,
		Scrub:            api.Scrub(m.repair.ScrubProgress()),
		StateBytes:       m.stores.State.Size(),
		LogBytes:         m.stores.Log.Size(),
		TrackedSince:     m.tracker.Oldest(),
		SMTPCerts:        m.smtpCertificates(),
		CertNotAfter:     mail.At(m.id.Credentials().Cert.Leaf.NotAfter),
		Pressure:         pressureView(m.Pressure()),
		Sessions:         m.smtp.Counts().Open,
		Uptime:           mail.Duration(time.Since(m.started).Milliseconds()),
		Draining:         m.queue.Stopping(),
		Milters:          m.milterViews(),
		Unusable:         m.unusableDestinations(destinations),
		Faults:           m.faults.List(),
		FrontendProblems: m.frontends.Problems.List(),
	}
	for _, n := range m.greeter.Notices() {
		s.Notices = append(s.Notices, api.Notice(n))
	}
	if leader == 0 {
		s.StateAge = mail.Duration(max(mail.At(cluster.WallTime()).Sub(appliedAt), 0).Milliseconds())
	}
	return s
}

func (m *Member) smtpCertificates() (list []api.Certificate) {
	for _, l := range m.ports.Certificates.Lives() {
		list = append(list, api.Certificate{File: l.File, NotBefore: mail.At(l.From), NotAfter: mail.At(l.Until)})
	}
	return list
}

// pressureView converts back pressure for the admin API.
func pressureView(p resubmit.Pressure) api.Pressure {
	v := api.Pressure{Level: p.Level.String()}
	for _, r := range p.Resources {
		v.Resources = append(v.Resources, api.Resource{
			Name:     r.Name,
			Value:    max(r.Value, 0),
			Unknown:  r.Value < 0,
			Level:    r.Level.String(),
			Medium:   r.Medium,
			High:     r.High,
			Headroom: r.Headroom,
		})
	}
	return v
}

func stuckView(x resubmit.Stuck) api.StuckDatabase {
	why := x.Reason
	if x.Text != "" {
		why += ": " + x.Text
	}
	return api.StuckDatabase{Database: x.Database, Reason: why, Since: mail.At(x.Since), ActivationPending: x.ActivationPending}
}

func roleOf(raftState string) api.RaftRole {
	switch raftState {
	case "Leader":
		return api.RaftLeader
	case "Candidate":
		return api.RaftCandidate
	case "Shutdown":
		return api.RaftStopped
	}
	return api.RaftFollower
}

// diskTotal returns the size of a file system in bytes, or api.DiskUnknown.
func diskTotal(dir string) int64 {
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(dir), &s); err != nil {
		return api.DiskUnknown
	}
	return int64(s.Blocks) * s.Bsize
}

// leaderView returns what this member knows because it is the leader.
func (m *Member) leaderView() api.LeaderView {
	ahead, trusted := m.node.Trusted()
	lv := api.LeaderView{TimeTrusted: trusted, TimeAhead: mail.Duration(max(ahead, 0).Milliseconds())}
	for _, x := range m.Stuck() {
		lv.Stuck = append(lv.Stuck, stuckView(x))
	}
	lv.Suspicions = map[string]api.Suspicion{}
	for database, x := range m.manager.Suspicions() {
		lv.Suspicions[database] = api.Suspicion(x)
	}
	_, lv.RequestDelayReason = m.boundaryPressure()
	now := cluster.BootTime()
	for _, r := range m.node.Heartbeats() {
		p := api.MemberProgress{ID: r.Member, AppliedIndex: r.Applied, CompleteIndex: r.Complete, Format: r.Format}
		if at, ok := m.node.LastGrant(r.Member); ok {
			p.LastLease = mail.Duration((now - at).Milliseconds())
		}
		offset := r.Wall.Add(now - r.At).Sub(mail.At(cluster.WallTime()))
		p.ClockOffset = mail.Duration(max(offset, -offset).Milliseconds())
		lv.Progress = append(lv.Progress, p)
	}
	slices.SortFunc(lv.Progress, func(a, b api.MemberProgress) int { return cmp.Compare(a.ID, b.ID) })
	return lv
}
