package peering

import (
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/member/proposal"
)

// Introduce updates what the replicated state knows about this member from the
// configuration: its addresses, host name and site. The configuration may have
// been changed since the member joined. Messages that were accepted before a change
// of the site keep their shadow servers.
func (g *Greeter) Introduce(ctx context.Context, p *proposal.Proposer, settings tables.MemberSettings) {
	const introduceEvery = time.Second
	for !g.updateOwnRow(ctx, p, settings) && await.Sleep(ctx, introduceEvery) {
	}
}

// updateOwnRow returns true when the state agrees with the configuration, or when the
// change was refused. It returns false if it must be tried again.
func (g *Greeter) updateOwnRow(ctx context.Context, p *proposal.Proposer, settings tables.MemberSettings) bool {
	v := g.State.View()
	self, ok := v.Member(g.Identity.ID)
	v.Close()

	addr := g.Identity.Addr
	if !g.MayMove() || g.Addresses.isTaken(addr) {
		addr = self.Addr
	}
	isRecorded := self.Settings() == settings && self.Addr == addr
	if !ok || isRecorded {
		return ok && addr == g.Identity.Addr // otherwise try again when this member may move
	}

	ctx, cancel := p.WithCommitTimeout(ctx)
	defer cancel()
	change := command.MemberSet{Member: g.Identity.ID, Addr: addr, Settings: &settings}
	a, err := p.Propose(ctx, command.KindMemberSet, change)
	if err != nil {
		g.Logger.Debug("cannot record this member's configuration, will retry", "error", err)
		return false
	}
	if a.Refused != nil {
		g.Logger.Warn("the boundary refuses this member's configuration", "reason", a.Refused.String())
		return true
	}

	g.Logger.Info("recorded this member's configuration",
		"address", addr, "smtp", settings.SMTP, "hostname", settings.Host, "site", settings.Site)
	return addr == g.Identity.Addr
}
