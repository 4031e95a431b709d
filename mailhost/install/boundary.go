package install

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/mailhost/hostconfig"
)

// This file has the orders that the installer sends to the member of this host.

// addDatabase tells a new boundary that all mail belongs to the pair.
func (h *host) addDatabase() error {
	name, own, other := h.saved.Database, h.saved.Servers.Self(), h.saved.Servers.Peer()
	exists := slices.ContainsFunc(h.status.Databases, func(d api.Database) bool { return d.Name == name })
	if !exists {
		slack := mail.DurationOf(10 * time.Minute)
		err := h.changeDatabase(ops.Add,
			api.Copy{Name: own.Copy, Addr: h.formatLMTP(own), Slack: slack},
			api.Copy{Name: other.Copy, Addr: h.formatLMTP(other), Slack: slack})
		if err == nil {
			err = h.reportEmpty(other)
		}
		if err != nil {
			return err
		}
	}

	all := api.Domain{Name: "*", Kind: api.Accepted, Database: name, AnyMailbox: true}
	all.Delimiters = directory.DelimitersFor(h.setup.Naming.Delimiters) // Dovecot decides which addresses share a mailbox
	return h.changeBoundary("route all domains to "+name, "/v1/directory", &api.DirectoryOrder{Mode: ops.Add, Domains: []api.Domain{all}})
}

func (h *host) formatLMTP(s hostconfig.Server) string {
	return "lmtp://" + net.JoinHostPort(s.Addr, strconv.Itoa(h.setup.LMTPPort))
}

// limitRecipients lets the members give both Dovecots one recipient at a time. The other settings of their addresses stay.
func (h *host) limitRecipients() error {
	var order api.DirectoryOrder
	for _, s := range h.Servers {
		// The second server joins before the database exists.
		addr := cmp.Or(h.Database.FindCopy(s.Copy).Addr, h.formatLMTP(s))
		hop, _, err := h.readNextHop(addr)
		if err != nil {
			return err
		}
		hop.RecipientsMax = 1
		order.NextHops = append(order.NextHops, hop)
	}
	return h.changeBoundary("deliver to Dovecot one recipient at a time so that it adds Delivered-To", "/v1/directory", &order)
}

// copyNextHop gives the new address of a server the settings of its old one.
func (h *host) copyNextHop(from, to string) error {
	hop, found, err := h.readNextHop(from)
	if err != nil || !found || from == to {
		return err
	}
	hop.Address = to
	return h.changeBoundary("copy settings from "+from+" to "+to, "/v1/directory", &api.DirectoryOrder{NextHops: []api.NextHop{hop}})
}

// readNextHop returns the settings for an address. If it has none, found is false, and hop has the defaults.
func (h *host) readNextHop(addr string) (hop api.NextHop, found bool, err error) {
	var all api.List[api.NextHop]
	if err := h.Member.Get(h.ctx, "/v1/next-hops", nil, &all); err != nil {
		return hop, false, fmt.Errorf("cannot read next-hop settings for %s: %w", addr, err)
	}
	for _, known := range all.Items {
		if strings.EqualFold(known.Address, addr) {
			return known, true, nil
		}
	}
	return api.NextHop{Address: addr}, false, nil
}

// reportEmpty keeps the boundary from activating a server by itself, until the synchronization has seeded that server.
func (h *host) reportEmpty(s hostconfig.Server) error {
	report := api.CopyReport{Copy: s.Copy, From: h.saved.Servers.Self().Copy, RunState: api.RunState{Damage: api.Emptied}}
	return h.Member.Post(h.ctx, "/v1/databases/"+url.PathEscape(h.saved.Database)+"/report", nil, report, new(api.Change))
}

// inviteSync returns a token for the synchronization. It removes a certificate that an interrupted command has lost.
func (h *host) inviteSync() (string, error) {
	if err := h.removeSyncClient(h.member.Values.Name); err != nil {
		return "", err
	}
	token, err := h.createToken(api.TokenOrder{Role: api.TokenMailbox})
	return token.Token, err
}

// removeSyncClient ends the access of the synchronization on the host of a member, if it has any.
func (h *host) removeSyncClient(member string) error {
	var clients api.List[api.ClientInfo]
	if err := h.Member.Get(h.ctx, "/v1/clients", nil, &clients); err != nil {
		return err
	}

	for _, c := range clients.Items {
		if name, _, _ := strings.Cut(c.Name, "."); name == syncClientPrefix+member {
			return h.changeBoundary("remove client "+c.Name, "/v1/clients/"+url.PathEscape(c.Name)+"/remove", &api.PeerOrder{})
		}
	}
	return nil
}

func (h *host) createToken(order api.TokenOrder) (token api.Token, err error) {
	if err := h.Member.Post(h.ctx, "/v1/tokens", nil, order, &token); err != nil {
		return token, fmt.Errorf("cannot create token: %w", err)
	}
	return token, nil
}

// revokeTokens revokes the unused tokens for members. An earlier run may have printed one that was then left unguarded,
// and a new member gets the key of the CA.
func (h *host) revokeTokens() error {
	var tokens api.List[api.TokenInfo]
	if err := h.Member.Get(h.ctx, "/v1/tokens", nil, &tokens); err != nil {
		return fmt.Errorf("cannot list tokens: %w", err)
	}

	for _, t := range tokens.Items {
		if t.Role != api.TokenMember {
			continue
		}
		if err := h.Member.Post(h.ctx, "/v1/tokens/"+t.ID+"/revoke", nil, api.Order{}, new(api.Change)); err != nil {
			return fmt.Errorf("cannot revoke old token: %w", err)
		}
	}
	return nil
}

func (h *host) changeDatabase(op ops.Op, copies ...api.Copy) error {
	order := &api.DatabaseOrder{Op: op, Name: h.Database.Name, Copies: copies}
	return h.changeBoundary(fmt.Sprintf("update database %s (%s)", order.Name, op), "/v1/databases", order)
}

// changeBoundary shows a step, and sends its order to the member.
func (h *host) changeBoundary(step, route string, order interface{ Common() *api.Order }) error {
	fmt.Fprintln(h.Out, step)
	if h.IsDryRun {
		return nil
	}

	order.Common().By = h.Member.Administrator
	if err := h.Member.Post(h.ctx, route, nil, order, new(api.Change)); err != nil {
		return fmt.Errorf("%s: %w", step, err)
	}
	return nil
}
