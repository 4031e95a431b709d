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

// This file contains the admin API requests that the installer sends to the
// local member.

// addDatabase creates the pair's database in a new cluster and routes all
// domains to it.
func (h *host) addDatabase() error {
	name, own, other := h.saved.Database, h.saved.Servers.Self(), h.saved.Servers.Peer()
	exists := slices.ContainsFunc(h.status.Databases, func(d api.Database) bool { return d.Name == name })
	if !exists {
		slack := mail.DurationOf(10 * time.Minute)
		err := h.changeDatabase(ops.Add,
			api.Copy{Name: own.Copy, Addr: h.lmtpURL(own), Slack: slack},
			api.Copy{Name: other.Copy, Addr: h.lmtpURL(other), Slack: slack})
		if err == nil {
			err = h.reportEmpty(other)
		}
		if err != nil {
			return err
		}
	}

	all := api.Domain{Name: "*", Kind: api.Accepted, Database: name, AnyMailbox: true}
	all.Delimiters = directory.DelimitersFor(h.setup.Naming.Delimiters) // Dovecot decides which addresses share a mailbox
	return h.changeBoundary("route all domains to "+name, "/v1/directory", &api.DirectoryRequest{Mode: ops.Add, Domains: []api.Domain{all}})
}

func (h *host) lmtpURL(s hostconfig.Server) string {
	return "lmtp://" + net.JoinHostPort(s.Addr, strconv.Itoa(h.setup.LMTPPort))
}

// limitRecipients makes the members deliver to both Dovecot servers one
// recipient at a time. Other next-hop settings are preserved.
func (h *host) limitRecipients() error {
	var req api.DirectoryRequest
	for _, s := range h.Servers {
		// The database doesn't exist yet when the second server joins, so fall
		// back to the default address.
		addr := cmp.Or(h.Database.LookupCopy(s.Copy).Addr, h.lmtpURL(s))
		hop, _, err := h.readNextHop(addr)
		if err != nil {
			return err
		}
		hop.MaxRecipients = 1
		req.NextHops = append(req.NextHops, hop)
	}
	return h.changeBoundary("deliver to Dovecot one recipient at a time so that it adds Delivered-To", "/v1/directory", &req)
}

// copyNextHop copies the next-hop settings, if any, from a server's old address
// to its new one.
func (h *host) copyNextHop(from, to string) error {
	hop, found, err := h.readNextHop(from)
	if err != nil || !found || from == to {
		return err
	}
	hop.Address = to
	return h.changeBoundary("copy settings from "+from+" to "+to, "/v1/directory", &api.DirectoryRequest{NextHops: []api.NextHop{hop}})
}

// readNextHop returns the next-hop settings for addr. If there are none, it
// returns the defaults with found set to false.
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

// reportEmpty marks the copy on s as empty, so that the cluster won't activate
// it automatically until replication has seeded it.
func (h *host) reportEmpty(s hostconfig.Server) error {
	report := api.CopyReport{Copy: s.Copy, From: h.saved.Servers.Self().Copy, RunState: api.RunState{Damage: api.Emptied}}
	return h.Member.Post(h.ctx, "/v1/databases/"+url.PathEscape(h.saved.Database)+"/report", nil, report, new(api.Change))
}

// createSyncToken returns a token that the replication service can exchange for
// a client certificate. It first removes any certificate that was issued to an
// interrupted run and then lost.
func (h *host) createSyncToken() (string, error) {
	if err := h.removeSyncClient(h.member.Values.Name); err != nil {
		return "", err
	}
	token, err := h.createToken(api.TokenRequest{Role: api.TokenMailbox})
	return token.Token, err
}

// removeSyncClient revokes the API access, if any, of the replication service
// on the named member's host.
func (h *host) removeSyncClient(member string) error {
	var clients api.List[api.ClientInfo]
	if err := h.Member.Get(h.ctx, "/v1/clients", nil, &clients); err != nil {
		return err
	}

	for _, c := range clients.Items {
		if name, _, _ := strings.Cut(c.Name, "."); name == syncClientPrefix+member {
			return h.changeBoundary("remove client "+c.Name, "/v1/clients/"+url.PathEscape(c.Name)+"/remove", &api.ClientRequest{})
		}
	}
	return nil
}

func (h *host) createToken(req api.TokenRequest) (token api.Token, err error) {
	if err := h.Member.Post(h.ctx, "/v1/tokens", nil, req, &token); err != nil {
		return token, fmt.Errorf("cannot create token: %w", err)
	}
	return token, nil
}

// revokeTokens revokes all unused member tokens. A token printed by an earlier
// run may have been left lying around, and anyone who joins with it receives
// the CA key.
func (h *host) revokeTokens() error {
	var tokens api.List[api.TokenInfo]
	if err := h.Member.Get(h.ctx, "/v1/tokens", nil, &tokens); err != nil {
		return fmt.Errorf("cannot list tokens: %w", err)
	}

	for _, t := range tokens.Items {
		if t.Role != api.TokenMember {
			continue
		}
		if err := h.Member.Post(h.ctx, "/v1/tokens/"+t.ID+"/revoke", nil, api.ChangeRequest{}, new(api.Change)); err != nil {
			return fmt.Errorf("cannot revoke old token: %w", err)
		}
	}
	return nil
}

func (h *host) changeDatabase(op ops.Op, copies ...api.Copy) error {
	req := &api.DatabaseRequest{Op: op, Name: h.Database.Name, Copies: copies}
	return h.changeBoundary(fmt.Sprintf("update database %s (%s)", req.Name, op), "/v1/databases", req)
}

// changeBoundary prints step and then, unless this is a dry run, posts req to
// route on the local member.
func (h *host) changeBoundary(step, route string, req interface{ Common() *api.ChangeRequest }) error {
	fmt.Fprintln(h.Out, step)
	if h.IsDryRun {
		return nil
	}

	req.Common().By = h.Member.Administrator
	if err := h.Member.Post(h.ctx, route, nil, req, new(api.Change)); err != nil {
		return fmt.Errorf("%s: %w", step, err)
	}
	return nil
}
