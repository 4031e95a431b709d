package member

import (
	"context"
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/cluster/link"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/smtpd/milter"
)

// reportTime limits how long to wait for other members.
const reportTime = time.Second

// report describes this member to another one. self is the status of this member.
func (m *Member) report(self api.MemberStatus) api.MemberReport {
	values, lists := m.cfg.SMTP.Shared(m.users)
	return api.MemberReport{Problems: status.ProblemsOf(&self, m.cfg.Hostname, m.now()), Settings: api.Settings{Values: values, Lists: lists}, Refill: self.Refill, Refusal: m.findRefusal(), Shortages: m.findShortages(), Alert: m.alerter.Last(), VerifyWarnings: m.verifier.Problems(),
		DiskFree: self.DiskFree, DiskTotal: self.DiskTotal, Sessions: self.Sessions, AcceptRate: self.Accepting, Out: self.Out}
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

// collectReports asks all connected members for their reports. Members that do not
// answer in time are left out. self is the status of this member.
func (m *Member) collectReports(ctx context.Context, self api.MemberStatus) map[mail.MemberID]api.MemberReport {
	ctx, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()
	own := m.report(self)
	all, failures := reportMethod.CallAll(ctx, m.caller, m.connectedPeers(), link.None{})
	for id, err := range failures {
		m.log.Debug("cannot ask a member for its report", "member", id, "error", err)
	}
	all[m.id.ID] = own
	return all
}
