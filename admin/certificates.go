package admin

import (
	"iter"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// This file manages the credentials that members and API clients authenticate
// with: the cluster's certificate authority (CA), client certificates and join
// tokens.
//
// The CA can be rotated without downtime in three steps:
//   - ops.Rotate: all hosts start trusting the new CA.
//   - ops.Use: the new CA signs their certificates.
//   - ops.Finish: they stop trusting the old CA.
//
// A host that hasn't completed one step when the next begins is locked out, so
// we don't advance until all members are ready, unless the administrator uses
// --now.

// showCA describes the CA and, during a rotation, which members aren't ready
// for the next step.
func showCA(c *call) (api.CAInfo, error) {
	b, _ := c.view.Boundary()
	info := api.CAInfo{AsOf: c.asOf, Rotation: b.Rotation, Members: []api.CAMember{}}
	info.Pin, info.Expires = c.CA.CAExpiry(b.CA)
	for m := range c.view.Members() {
		if !m.IsRetired() {
			info.Members = append(info.Members, api.CAMember{
				Name:      m.Name,
				TrustedCA: m.TrustedCA,
				SigningCA: m.SigningCA,
				Behind:    b.Rotation != nil && m.BehindCA(b.Rotation.NextStep(), b.Rotation.Pin),
			})
		}
	}
	slices.SortFunc(info.Members, func(a, b api.CAMember) int { return strings.Compare(a.Name, b.Name) })
	return info, nil
}

// planCA plans to start a CA rotation (ops.Rotate) or advance it by one step
// (ops.Finish). The administrator therefore runs "finish" twice: the first time
// performs ops.Use, and the second ops.Finish.
func planCA(p *plan, req api.CARequest) error {
	b, _ := p.view.Boundary()
	if p.op == ops.Rotate {
		if b.Rotation != nil {
			return api.Conflictf("a CA rotation is already in progress; see: mailraft boundary ca show")
		}

		// A stuck drain must not block the response to a theft.
		for m := range p.view.Members() {
			switch {
			case !m.Leaving || m.IsRetired():
			case b.Theft != nil:
				p.Warnf("%s is still being removed, so it will receive the new CA's key; wipe its disk once it has left", m.Name)
			default:
				return api.Conflictf("%s is still being removed, and would receive the new CA's key; "+
					`wait until it has disappeared from "mailraft boundary members", or cancel the removal: %s`,
					m.Name, phrase.ShellCommand("mailraft boundary undrain", m.Name))
			}
		}

		c, err := p.CA.NewCA()
		if err != nil {
			return err
		}
		c.By, c.Reason = req.By, req.Reason
		p.AddItemAndStep(api.ChangeItem{Kind: ops.CA, Name: c.Pin, Action: ops.Rotate, From: c.PreviousPin, To: c.Pin}, command.KindCA, c)
		return nil
	}

	if b.Rotation == nil {
		return api.Conflictf("no CA rotation is in progress")
	}
	if err := p.checkRotation(req.Now /* skipWait */); err != nil {
		return err
	}

	op := b.Rotation.NextStep()
	if op == ops.Use {
		p.Warnf("the old CA is still trusted; run this command again when all members are ready; see: mailraft boundary ca show")
	}
	p.AddItemAndStep(newItem(ops.CA, b.Rotation.Pin, op), command.KindCA, command.CAChange{
		Op:       op,
		Pin:      b.Rotation.Pin,
		SkipWait: req.Now,
		By:       req.By,
		Reason:   req.Reason,
	})
	return nil
}

// checkRotation returns an error if any member isn't ready for the next step of
// the rotation. If skipWait is set, it adds a warning for each such member
// instead.
func (p *plan) checkRotation(skipWait bool) error {
	info, err := showCA(p.call)
	if err != nil {
		return err
	}
	for _, m := range info.Members {
		getToken := phrase.ShellCommand("mailraft boundary token --replace", m.Name)
		switch {
		case !m.Behind:
		case skipWait:
			p.Warn(m.Name + " will be rejected and must rejoin with a new token: " + getToken)
		default:
			return api.Conflictf("%s is not ready; start it, or use --now and then rejoin it to the cluster", m.Name)
		}
	}
	return nil
}

// planClientRemoval plans the removal of an API client, after which its
// certificate is rejected.
func planClientRemoval(p *plan, req api.ClientRequest) error {
	name := p.r.PathValue("name")
	client, ok := p.view.Peer(name)
	switch {
	case !ok && !req.Compromised:
		return api.NotFoundf("client %q not found", name)
	case !ok:
		// Record the theft even though the name is unknown. The attacker may
		// have used the stolen certificate to enroll under a new name and
		// remove the old one. Recording the theft deletes all join tokens and
		// every client whose role allows it to create them.
		client.Name = name
		p.Warnf("client %q not found; if you mistyped the name, the stolen certificate is still valid", client.Name)
		p.Warnf(theftWarning)
	case req.Compromised && client.Role == tables.RoleClient:
		p.Warnf(theftWarning)
	}

	item := api.ChangeItem{Kind: ops.Client, Name: client.Name, Action: p.op, From: client.Serial}
	p.AddItemAndStep(item, command.KindPeer, command.PeerChange{
		Op:          ops.Remove,
		Name:        client.Name,
		Compromised: req.Compromised,
		By:          req.By,
		Reason:      req.Reason,
	})
	return nil
}

// theftWarning explains the side effects of reporting a theft, which are needed
// because the attacker may have created tokens and clients.
const theftWarning = "this also removes all tokens and all clients with the client role; to see what the attacker added or changed, run: " +
	"mailraft boundary events"

// listTokens lists the join tokens that haven't expired or been used up.
func listTokens(c *call) (iter.Seq[api.TokenInfo], error) {
	var list []api.TokenInfo
	for k := range c.view.Tokens() {
		if k.UsesLeft > 0 && c.now < k.Expires {
			list = append(list, api.TokenInfo{ID: k.ID(), Role: k.Role, UsesLeft: k.UsesLeft, Expires: k.Expires, By: k.By})
		}
	}
	return slices.Values(list), nil
}

// planRevocation plans to revoke a join token. Hosts that have already used it
// keep their access.
func planRevocation(p *plan, _ api.ChangeRequest) error {
	for k := range p.view.Tokens() {
		if k.ID() == p.r.PathValue("id") {
			p.AddItemAndStep(api.ChangeItem{Kind: ops.Token, Name: k.ID(), Action: ops.Remove, From: string(k.Role)},
				command.KindToken, command.TokenAdd{Hash: k.Hash, Revoke: true})
			return nil
		}
	}
	return api.NotFoundf("token %q not found; see: mailraft boundary tokens", p.r.PathValue("id"))
}
