package member

import (
	"context"
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/smtpd/milter"
)

// reportTime limits how long to wait for other members.
const reportTime = time.Second

// report describes this member to the member that builds the status of the boundary.
func (m *Member) report() api.MemberReport {
	values, lists := m.cfg.SMTP.Shared(m.users)
	destinations := m.deliverer.Status().Destinations
	r := api.MemberReport{
		MemberStatus:   m.describeSelf(destinations),
		Refusal:        m.findRefusal(),
		Settings:       api.Settings{Values: values, Lists: lists},
		Alert:          m.alerter.Last(),
		AcceptRate:     m.smtp.Counts().PerSecond,
		Out:            m.describeDeliveries(destinations),
		Shortages:      m.findShortages(),
		VerifyWarnings: m.verifier.Problems(),
		Unreachable:    m.awayPeers(),
	}
	if r.Leader == r.ID {
		r.LeaderView = m.leaderView()
	}
	return r
}

// findShortages describes the shared resources that clients have used up.
func (m *Member) findShortages() (list []string) {
	handshakes, joins := m.port.Shortages()
	for _, r := range []struct {
		name     string
		shortage limit.Shortage
	}{
		{"all SMTP sessions are in use (smtp.limits.sessions-max)", m.smtp.Shortage()},
		{"too many hosts connect to the cluster port without an identity; allow only your own hosts in the firewall", handshakes},
		{"too many hosts join at once; allow only your own hosts on the cluster port in the firewall", joins},
		{"too many mail servers of others do not answer (deliver.connections-max)", m.deliverer.Shortage()},
	} {
		if text := r.shortage.String(); text != "" {
			list = append(list, r.name+": "+text)
		}
	}
	return list
}

// findRefusal returns why this member accepts no mail, or nil. A member that is ready may
// still refuse all mail, for example because a mail filter does not answer.
func (m *Member) findRefusal() *api.Check {
	for _, c := range (host{m}).Ready() {
		if !c.OK {
			return &api.Check{Name: c.Name, Reason: c.Reason, Resource: c.Resource}
		}
	}
	for _, f := range m.milterViews() {
		if f.Away && f.WhenAway == milter.Tempfail.String() {
			return &api.Check{Reason: fmt.Sprintf("mail filter %s (%s) does not answer: %s", f.Name, f.Address, f.Error)}
		}
	}
	if why, _ := m.ports.Closed(); why != "" {
		return &api.Check{Reason: why}
	}
	if reply := m.queue.Refusal(); reply != "" {
		return &api.Check{Reason: "most messages of the last minute were refused: " + reply}
	}
	return nil
}

// awayPeers returns for how long the connections to other members have been
// interrupted. Connected members are left out.
func (m *Member) awayPeers() map[mail.MemberID]mail.Duration {
	away := map[mail.MemberID]mail.Duration{}
	for _, p := range m.replica.Stats().Peers {
		if !p.Connected {
			away[p.ID] = mail.Duration(p.Away.Milliseconds())
		}
	}
	return away
}

// collectReports returns the reports of this member, of the leader and of all connected members.
// Members that do not answer in time are left out.
func (m *Member) collectReports(ctx context.Context) map[mail.MemberID]api.MemberReport {
	ctx, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()
	own, peers := m.report(), m.connectedPeers()
	if leader, addr := m.node.Leader(); leader != 0 && leader != m.id.ID {
		peers[leader] = addr // it may reply although the connection for content is interrupted
	}
	all, failures := reportMethod.CallAll(ctx, m.caller, peers, link.None{})
	for id, err := range failures {
		m.log.Debug("cannot ask a member for its report", "member", id, "error", err)
	}
	all[m.id.ID] = own
	return all
}
