package member

import (
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// introduce updates what the replicated state knows about this member from the
// configuration: its addresses, host name and site. The configuration may have
// been changed since the member joined. Messages that were accepted before a change
// of the site keep their shadow servers.
func (m *Member) introduce() {
	const introduceEvery = time.Second
	for !m.updateOwnRow() && m.pause(introduceEvery) {
	}
}

// updateOwnRow returns true when the state agrees with the configuration, or when the
// change was refused. It returns false if it must be tried again.
func (m *Member) updateOwnRow() bool {
	v := m.fsm.View()
	self, ok := v.Member(m.id.ID)
	v.Close()
	says, addr := tables.MemberSettings{SMTP: m.cfg.SMTP.MX(), Host: m.cfg.Hostname, Site: m.cfg.Site}, m.id.Addr
	if !m.greeter.MayMove() {
		addr = self.Addr
	}
	if !ok || self.Settings() == says && self.Addr == addr {
		return ok && addr == m.id.Addr
	}
	ctx, cancel := m.WithCommitTimeout(m.ctx)
	defer cancel()
	a, err := m.Propose(ctx, command.KindMemberSet, command.MemberSet{Member: m.id.ID, Addr: addr, Settings: &says})
	if err != nil {
		m.log.Debug("cannot record this member's configuration, will retry", "error", err)
		return false
	}
	if a.Refused != nil {
		m.log.Warn("the boundary refuses this member's configuration", "reason", a.Refused.String())
		return true
	}
	m.log.Info("recorded this member's configuration", "address", addr, "smtp", says.SMTP, "hostname", says.Host, "site", says.Site)
	return true
}

// reportRollback records that mail may be missing that was accepted after a time, because a majority
// of the members was set back.
func (m *Member) reportRollback(ctx context.Context, from mail.Time) error {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	a, err := m.Propose(ctx, command.KindRollback, command.Rollback{From: from})
	if err == nil && a.Refused != nil {
		err = a.Refused
	}
	return err
}
