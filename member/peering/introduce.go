package peering

import (
	"context"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/member/proposal"
)

// Introduce records this member's addresses, host name and site in the replicated state, because the configuration file
// may have been changed since the member joined. It retries until that is done or refused, or until ctx ends. Messages
// that were accepted before a change of the site keep their shadow servers.
func (g *Greeter) Introduce(ctx context.Context, p *proposal.Proposer, settings tables.MemberSettings) {
	const retryInterval = time.Second
	for !g.updateOwnRow(ctx, p, settings) {
		if !await.Sleep(ctx, retryInterval) {
			return
		}
	}
}

// updateOwnRow returns true when the state agrees with the configuration, or when the
// change was refused. It returns false if it must be tried again.
func (g *Greeter) updateOwnRow(ctx context.Context, p *proposal.Proposer, settings tables.MemberSettings) bool {
	v := g.State.View()
	self, ok := v.Member(g.Identity.ID)
	v.Close()

	// The old address stays for now if this member may be a clone, or if another member has the new address.
	// The other settings are recorded anyway, and the address follows in a later attempt.
	addr := g.Identity.Addr
	if !g.MayMove() || g.Addresses.isTaken(addr) {
		addr = self.Addr
	}
	isFinalAddr := addr == g.Identity.Addr

	switch {
	case !ok: // this member has not applied the entry that has added it yet
		return false
	case self.Settings() == settings && self.Addr == addr: // there is nothing to record
		return isFinalAddr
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
		g.Logger.Warn("cluster rejected this member's configuration", "reason", a.Refused.String())
		return true
	}

	g.Logger.Info("recorded this member's configuration",
		"address", addr, "smtp", settings.SMTP, "hostname", settings.Host, "site", settings.Site)
	return isFinalAddr
}
