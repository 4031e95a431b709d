package admin

import (
	"iter"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Members and clients prove who they are with certificates from the boundary's own certificate
// authority (CA). A rotation replaces the CA without an outage, in three steps: all hosts begin to trust the
// new CA, then the new CA signs their certificates, and last they stop trusting the old CA. A host that is
// behind when the next step is taken gets locked out, so each step waits for all hosts.
// The steps are ops.Rotate, ops.Use and ops.Finish. The order's Now takes a step without waiting. A CA is identified
// by its pin, which is a fingerprint.

// showCA returns the CA, and which members are ready for the next step of its
// rotation.
func showCA(c *call) (api.CAInfo, error) {
	b, _ := c.v.Boundary()
	info := api.CAInfo{AsOf: c.asOf, Rotation: b.Rotation, Members: []api.CAMember{}}
	info.Pin, info.Expires = c.CA.CAEnd(b.CA)
	for m := range c.v.Members() {
		if m.Retired == 0 {
			info.Members = append(info.Members, api.CAMember{
				Name:      m.Name,
				TrustedCA: m.TrustedCA,
				SigningCA: m.SigningCA,
				Behind:    b.Rotation != nil && m.BehindCA(b.Rotation.Next(), b.Rotation.Pin),
			})
		}
	}
	slices.SortFunc(info.Members, func(a, b api.CAMember) int { return strings.Compare(a.Name, b.Name) })
	return info, nil
}

// planCA starts a rotation of the CA, or takes its next step.
func planCA(p *plan, order api.CAOrder) error {
	b, _ := p.v.Boundary()
	if p.op == ops.Rotate {
		if b.Rotation != nil {
			return api.Conflictf("a CA rotation is already in progress; see: mailraft boundary ca show")
		}

		c, err := p.CA.NewCA()
		if err != nil {
			return err
		}
		c.By, c.Reason = order.By, order.Reason
		p.addChange(api.ChangeItem{Kind: ops.CA, Name: c.Pin, Action: ops.Rotate, From: c.PreviousPin, To: c.Pin}, command.KindCA, c)
		return nil
	}

	if b.Rotation == nil {
		return api.Conflictf("no CA rotation is in progress")
	}
	if err := p.checkRotation(order.Now); err != nil {
		return err
	}

	op := b.Rotation.Next()
	if op == ops.Use {
		p.warnf("the old CA is still trusted; run this command again when all members are ready; see: mailraft boundary ca show")
	}
	p.addChange(newItem(ops.CA, b.Rotation.Pin, op), command.KindCA, command.CAChange{
		Op:     op,
		Pin:    b.Rotation.Pin,
		Now:    order.Now,
		By:     order.By,
		Reason: order.Reason,
	})
	return nil
}

// checkRotation refuses the next step of a rotation while members are behind. If
// now is true, it warns about them instead.
func (p *plan) checkRotation(now bool) error {
	info, err := showCA(p.call)
	if err != nil {
		return err
	}
	for _, m := range info.Members {
		getToken := mail.ShellCommand("mailraft boundary token --replace", m.Name)
		switch {
		case !m.Behind:
		case now:
			p.warn(m.Name + " will be rejected and must rejoin with a new token: " + getToken)
		default:
			return api.Conflictf("%s is not ready; start it, or use --now and then rejoin it to the cluster", m.Name)
		}
	}
	return nil
}

// planClientRemoval plans to remove a client of the API, after which its certificate is refused.
func planClientRemoval(p *plan, order api.PeerOrder) error {
	name := p.r.PathValue("name")
	f, ok := p.v.Peer(name)
	switch {
	case !ok && !order.Stolen:
		return api.NotFoundf("client %q not found", name)
	case !ok:
		// With the stolen certificate, a thief can enroll a client under a new name and remove the old one. So a theft is
		// recorded even for an unknown name. That deletes all tokens, and all clients that can create tokens.
		f.Name = name
		p.warnf("client %q not found; if you mistyped the name, the stolen certificate is still valid", f.Name)
		p.warnf(theftWarning)
	case order.Stolen && f.Role == tables.RoleClient:
		p.warnf(theftWarning)
	}

	p.addChange(api.ChangeItem{Kind: ops.Client, Name: f.Name, Action: p.op, From: f.Serial}, command.KindPeer, command.PeerChange{
		Op:     ops.Remove,
		Name:   f.Name,
		Stolen: order.Stolen,
		By:     order.By,
		Reason: order.Reason,
	})
	return nil
}

// theftWarning says what else an order with Stolen removes, because the thief may have created tokens and clients.
const theftWarning = "this also removes all tokens and all clients with the client role; to see what the attacker added or changed, run: " +
	"mailraft boundary events"

// listTokens returns the tokens with which a host can still join.
func listTokens(c *call) (iter.Seq[api.TokenInfo], error) {
	var list []api.TokenInfo
	for k := range c.v.Tokens() {
		if k.Uses > 0 && c.now < k.Until {
			list = append(list, api.TokenInfo{ID: k.ID(), Role: k.Role, Uses: k.Uses, Until: k.Until, By: k.By})
		}
	}
	return slices.Values(list), nil
}

// planRevocation plans to delete a token. Hosts that have joined with it keep their access.
func planRevocation(p *plan, _ api.Order) error {
	for k := range p.v.Tokens() {
		if k.ID() == p.r.PathValue("id") {
			p.addChange(api.ChangeItem{Kind: ops.Token, Name: k.ID(), Action: ops.Remove, From: string(k.Role)},
				command.KindToken, command.TokenAdd{Hash: k.Hash, Revoke: true})
			return nil
		}
	}
	return api.NotFoundf("token %q not found; see: mailraft boundary tokens", p.r.PathValue("id"))
}
