package install

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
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

// This file contains the changes that the installer makes to the cluster rather
// than to this host: the mailbox database, delivery settings and join tokens.
// Each one is an admin API request to the local member, h.Member. Functions
// that call h.Member.Post instead of changeBoundary must not be called in a dry
// run.

// addDatabase creates the pair's mailbox database in a new cluster, with one
// copy on each server, and routes all domains to it. This server has the
// existing mail, so its copy is listed first, which makes it active, and the
// other is marked as empty.
//
// The caller must have called useSavedPair, so that h.Database has the name
// that "host init" saved. A dry run stops before this step.
func (h *host) addDatabase() error {
	name, own, other := h.saved.Database, h.saved.Servers.Self(), h.saved.Servers.Peer()
	var existing api.Database
	if i := slices.IndexFunc(h.status.Databases, func(d api.Database) bool { return d.Name == name }); i >= 0 {
		existing = h.status.Databases[i]
	} else {
		// The replication slack is a safety margin for mail that may not have
		// reached a copy before a failover activates it.
		slack := mail.DurationOf(10 * time.Minute)
		err := h.changeDatabase(ops.Add,
			api.Copy{Name: own.Copy, Addr: h.lmtpURL(own), Slack: slack},
			api.Copy{Name: other.Copy, Addr: h.lmtpURL(other), Slack: slack})
		if err != nil {
			return err
		}
	}

	// An earlier run may have created the database but failed to mark the copy.
	// Marking it counts as a replication report, so we can tell from Reported.
	// The active copy can't be the target of a report.
	if existing.Reported == 0 && existing.Active != other.Copy {
		if err := h.markCopyEmpty(other); err != nil {
			return err
		}
	}

	// The cluster has no list of users, so treat every address in every domain
	// as a mailbox.
	all := api.Domain{Name: "*", Kind: api.Accepted, Database: name, AnyMailbox: true}
	all.Delimiters = directory.DelimitersFor(h.dovecot.Naming.Delimiters) // Dovecot decides whether anna+shop@ shares anna@'s mailbox
	return h.changeBoundary("route all domains to "+name, "/v1/directory", &api.DirectoryRequest{Mode: ops.Add, Domains: []api.Domain{all}})
}

// lmtpURL returns the address at which the members deliver to s. Both servers
// use the same port, which is part of the pairing.
func (h *host) lmtpURL(s hostconfig.Server) directory.Addr {
	return directory.Addr("lmtp://" + net.JoinHostPort(s.Addr, strconv.Itoa(h.dovecot.LMTPPort)))
}

// deliverOneRecipientAtATime makes the members deliver to both Dovecot servers one
// recipient at a time, because Dovecot only adds a Delivered-To header if there
// is a single recipient. Other next-hop settings are preserved.
func (h *host) deliverOneRecipientAtATime() error {
	var req api.DirectoryRequest
	for _, s := range h.Servers {
		// The second server connects before the first one calls addDatabase, so
		// fall back to the address that the copy will get.
		addr := cmp.Or(h.Database.LookupCopy(s.Copy).Addr, h.lmtpURL(s))
		hop, _, err := h.readNextHop(addr)
		if err != nil {
			return err
		}
		if hop.MaxRecipients != 1 {
			hop.MaxRecipients = 1
			req.NextHops = append(req.NextHops, hop)
		}
	}
	if len(req.NextHops) == 0 {
		return nil
	}
	return h.changeBoundary("deliver to Dovecot one recipient at a time so that it adds Delivered-To", "/v1/directory", &req)
}

// copyNextHopSettings copies the next-hop settings, if any, from a server's old address
// to its new one.
func (h *host) copyNextHopSettings(from, to directory.Addr) error {
	hop, found, err := h.readNextHop(from)
	if err != nil || !found || from == to {
		return err
	}
	hop.Address = to
	purpose := fmt.Sprintf("copy settings from %s to %s", from, to)
	return h.changeBoundary(purpose, "/v1/directory", &api.DirectoryRequest{NextHops: []api.NextHop{hop}})
}

// readNextHop returns the next-hop settings for addr, which control how the
// members deliver to that address. If there are none, it returns the defaults
// with found set to false.
func (h *host) readNextHop(addr directory.Addr) (hop api.NextHop, found bool, err error) {
	var all api.List[api.NextHop]
	if err := h.Member.Get(h.ctx, "/v1/next-hops", nil /* query */, &all); err != nil {
		return hop, false, fmt.Errorf("cannot read next-hop settings for %s: %w", addr, err)
	}
	for _, known := range all.Items {
		if known.Key() == addr.Key() {
			return known, true, nil
		}
	}
	return api.NextHop{Address: addr}, false, nil
}

// markCopyEmpty tells the cluster that the database copy on s has no mail yet,
// so that it won't be activated automatically until replication has seeded it.
// We send the same kind of report as the replication service would.
func (h *host) markCopyEmpty(s hostconfig.Server) error {
	report := api.CopyReport{Copy: s.Copy, From: h.saved.Servers.Self().Copy, Damage: api.Emptied}
	return h.Member.Post(h.ctx, "/v1/databases/"+url.PathEscape(h.saved.Database)+"/report", nil, report, new(api.Change))
}

// createReplicationToken returns a token that this host's replication service can
// exchange for a client certificate. It first removes any existing client for
// that service, since an interrupted run may have obtained a certificate
// without saving it.
func (h *host) createReplicationToken() (string, error) {
	clients, err := h.listClients()
	if err != nil {
		return "", err
	}

	// Compare the whole hostname, since another pair's may only differ in its domain.
	hostname, _ := os.Hostname()
	isOwn := func(c api.ClientInfo) bool { return strings.EqualFold(c.Name, replicationClientPrefix+hostname) }
	if i := slices.IndexFunc(clients, isOwn); i >= 0 {
		if err := h.removeClient(clients[i].Name); err != nil {
			return "", err
		}
	}

	token, err := h.createToken(api.TokenRequest{Role: api.TokenMailbox})
	return token.Token, err
}

// removeReplicationClient revokes the API access, if any, of the replication service
// on the host with the given short name.
func (h *host) removeReplicationClient(hostname string) error {
	clients, err := h.listClients()
	for _, c := range clients {
		if name, ok := replicationHost(c); ok && name == hostname {
			return h.removeClient(c.Name)
		}
	}
	return err
}

// removeFormerClients revokes the replication certificates of servers that have
// left the cluster, unless a current member has taken the name.
func (h *host) removeFormerClients() error {
	var former api.List[api.FormerMember]
	if err := h.Member.Get(h.ctx, "/v1/members/former", nil, &former); err != nil {
		return fmt.Errorf("cannot list former members: %w", err)
	}
	clients, err := h.listClients()
	if err != nil {
		return err
	}

	// A client is named after its host, which needn't match the member. But if
	// this is the only pair and we aren't its driver, the lost server was.
	hasLostOnlyDriver := !h.isDriver && len(h.status.Databases) == 1
	for _, c := range clients {
		name, isReplication := replicationHost(c)
		isCurrent := func(m api.MemberInfo) bool { return m.Name == name && m.State != api.MemberRetired }
		if !isReplication || slices.ContainsFunc(h.status.Members, isCurrent) {
			continue
		}

		isFormer := slices.ContainsFunc(former.Items, func(f api.FormerMember) bool { return f.Name == name })
		if isFormer || hasLostOnlyDriver {
			if err := h.removeClient(c.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// replicationHost returns the short name of the host whose replication service
// c belongs to, such as mx1 for dovecot@mx1.example.org. ok is false for other
// kinds of clients.
func replicationHost(c api.ClientInfo) (name string, ok bool) {
	name, _, _ = strings.Cut(c.Name, ".")
	return strings.CutPrefix(name, replicationClientPrefix)
}

func (h *host) listClients() ([]api.ClientInfo, error) {
	var clients api.List[api.ClientInfo]
	if err := h.Member.Get(h.ctx, "/v1/clients", nil, &clients); err != nil {
		return nil, fmt.Errorf("cannot list clients: %w", err)
	}
	return clients.Items, nil
}

func (h *host) removeClient(name string) error {
	return h.changeBoundary("remove client "+name, "/v1/clients/"+url.PathEscape(name)+"/remove", &api.ClientRequest{})
}

func (h *host) createToken(req api.TokenRequest) (token api.Token, err error) {
	if err := h.Member.Post(h.ctx, "/v1/tokens", nil, req, &token); err != nil {
		return token, fmt.Errorf("cannot create token: %w", err)
	}
	return token, nil
}

// revokeUnusedMemberTokens revokes all unused tokens for joining as a member.
// The API only lists tokens that can still be used. One printed by an earlier
// run may have been left lying around, and anyone who joins with it receives
// the cluster's CA key.
func (h *host) revokeUnusedMemberTokens() error {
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

// changeDatabase applies op to the given copies of the database named h.Database.Name.
func (h *host) changeDatabase(op ops.Op, copies ...api.Copy) error {
	req := &api.DatabaseRequest{Op: op, Name: h.Database.Name, Copies: copies}
	return h.changeBoundary(fmt.Sprintf("update database %s (%s)", req.Name, op), "/v1/databases", req)
}

// changeBoundary makes one change to the cluster. It prints description and
// then, unless this is a dry run, posts req to the local member at the API path
// route.
func (h *host) changeBoundary(description, route string, req interface{ Common() *api.ChangeRequest }) error {
	fmt.Fprintln(h.Out, description)
	if h.IsDryRun {
		h.noteChange(true)
		return nil
	}

	req.Common().By = h.Member.Administrator
	if err := h.Member.Post(h.ctx, route, nil, req, new(api.Change)); err != nil {
		return fmt.Errorf("%s: %w", description, err)
	}
	return nil
}
