package install

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/system"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/replication/scheduler"
)

// When a server is lost for good, the survivor does all that concerns the old one, and prepares itself for the new one. The
// new server then joins as the second server of an installation does. This file has the part of the survivor.

// Replace gives up the other server of the pair, and prints the token with which a new server at an address takes its place.
func Replace(ctx context.Context, o Options, addr string) error {
	return runOnHost(ctx, o, func(h *host) error { return h.replace(addr) })
}

func (h *host) replace(addr string) error {
	if !hostconfig.IsConnected() {
		return errors.New(`this server is not connected; ` +
			`run this command on the surviving server and "mailraft host join" on the new server`)
	}
	own, err := findOwnAddress(addr)
	if err != nil {
		return err
	}

	lost, err := h.observeOtherServer()
	if err != nil {
		return err
	}
	h.findSavedPair()
	if err := reportPreflight(h.checkLost(lost, addr), h.checkNewAddress(own, addr), h.checkServer()); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if err := h.takeOverSpool(); err != nil {
		return err
	}

	// The boundary comes first, because the restart of this member will interrupt the quorum.
	token, err := h.giveUp(lost)
	if err != nil {
		return err
	}

	// The pairing has a new secret, so that the disk of the lost server no longer gives access to this one.
	h.saved.Pairing = h.newPairing()
	if h.setup.SkipsPublic {
		h.saved.Pairing.Consents = append(h.saved.Pairing.Consents, consentPublic)
	}

	var invited invitation
	adopt := func() error {
		err := h.adoptAddress(lost, addr)
		invited = h.inviteServer(token, h.member.Values.Cluster.Listen)
		return err
	}
	if err := h.changeServer(adopt); err != nil {
		return err
	}

	h.printf(`This server now expects its peer at %s. Never start the old server again.

On the new server, run "mailraft host join" and paste this token. It grants root access to both servers, so keep it secret even after use:

%s
`, addr, invited)
	return nil
}

// observeOtherServer returns the member on the other server, once the status shows that it is down, or that it is heard.
// An interrupted command may have restarted our member, which then takes a dead one for running during its first seconds.
func (h *host) observeOtherServer() (api.MemberInfo, error) {
	isKnown := func() bool {
		other, err := h.findOtherServer()
		return err != nil || !other.IsRunning() || other.Reach == api.ReachHeard
	}
	if !isKnown() {
		if err := h.awaitStatus("the other server's state is known", isKnown); err != nil {
			return api.MemberInfo{}, err
		}
	}
	return h.findOtherServer()
}

// findOtherServer returns the member on the other server.
func (h *host) findOtherServer() (api.MemberInfo, error) {
	others := slices.DeleteFunc(slices.Clone(h.status.Members), func(m api.MemberInfo) bool {
		isServer := !m.Witness && m.State != api.MemberRetired
		return !isServer || m.Name == h.member.Values.Name
	})
	if len(others) != 1 {
		return api.MemberInfo{}, errors.New(`this command requires a cluster of two servers and a witness; ` +
			`see "A mailbox server has lost its disk" in docs/standalone/dovecot.md`)
	}
	return others[0], nil
}

// checkLost returns an error if users or mail still need the other server.
func (h *host) checkLost(lost api.MemberInfo, addr string) error {
	own, other := h.Servers.Self(), h.Database.FindCopy(h.Servers.Peer().Copy)

	// The administrator repeats the command if the new server has joined, but has failed later.
	isUnseeded := other.Replication != nil && other.Replication.Unseeded
	hasJoined := hostOf(lost.Address) == addr && isUnseeded

	var isRunning, isActive error
	if lost.IsRunning() && !hasJoined {
		isRunning = fmt.Errorf("%s is still running; move its users to this server and shut it down before replacing it", lost.Name)
	}
	if h.Database.Active != own.Copy {
		isActive = fmt.Errorf("the other server is still active; check \"mailraft status\" for the reason, then run: %s",
			mail.ShellCommand("mailraft database activate", h.Database.Name, "--copy", own.Copy))
	}
	return errors.Join(isRunning, isActive, checkUnreplicated(other.Unreplicated, h.Consents))
}

// consentLastCopy gives up the mailboxes that only the replaced server has.
const consentLastCopy = "last-copy"

// checkUnreplicated returns an error if the replaced server has the last copy of some mailboxes.
func checkUnreplicated(u *api.Unreplicated, consents []string) error {
	if u == nil || slices.Contains(consents, consentLastCopy) {
		return nil
	}
	return fmt.Errorf("%s; reactivate that server and enable these accounts until they have been replicated; "+
		"to abandon their mail instead, add --confirm %s",
		api.DescribeUnreplicated(u), strings.Join(append(slices.Clone(consents), consentLastCopy), ","))
}

// checkNewAddress runs the preflight checks for an address of the new server, which this host reaches from own.
func (h *host) checkNewAddress(own, addr string) error {
	isWitness := func(m api.MemberInfo) bool { return m.Witness && hostOf(m.Address) == addr }
	switch {
	case own != h.Servers.Self().Addr:
		return fmt.Errorf("this server reaches %s from %s, but the other hosts know it as %s; "+
			"specify the new server's address on the cluster network", addr, own, h.Servers.Self().Addr)
	case slices.ContainsFunc(h.status.Members, isWitness):
		return fmt.Errorf("%s is the witness; specify the new server's address", addr)
	case addr == h.Servers.Peer().Addr:
		return nil
	}
	return checkNetwork(h.Consents, addr)
}

// giveUp sends the mail that has waited on a lost server, and returns the token with which a new member takes its place.
func (h *host) giveUp(lost api.MemberInfo) (string, error) {
	if lost.IsRunning() {
		return "", nil
	}

	if err := h.revokeTokens(); err != nil {
		return "", err
	}

	order := api.TokenOrder{Replace: lost.Name, Lifetime: invitationLifetime}
	if slices.Contains(h.Consents, lost.Name) {
		order.Consent = lost.Name
	}
	token, err := h.createToken(order)
	if err != nil {
		return "", err
	}
	if token.Warning != "" {
		h.println("Warning:", token.Warning)
	}

	return token.Token, h.removeSyncClient(lost.Name)
}

// adoptAddress makes the other copy an empty one at a new address, in the boundary and for the rest of this command.
// The service must be stopped, because it could report on the lost server once more.
func (h *host) adoptAddress(lost api.MemberInfo, addr string) error {
	if err := scheduler.ForgetSeeding(dovecot.Layout{StateDir: system.Path(h.setup.StateDir)}); err != nil {
		return err
	}

	h.formerAddrs = []string{h.Servers.Peer().Addr, hostOf(lost.Address)}
	h.Servers[1].Addr = addr
	h.saved.Servers = h.Servers

	other := h.Servers.Peer()
	old := h.Database.FindCopy(other.Copy)
	moved := old.Copy
	moved.Name, moved.Addr = other.Copy, h.formatLMTP(other)
	if imap, err := url.Parse(old.IMAP); err == nil && imap.Host != "" {
		moved.IMAP = imap.Scheme + "://" + net.JoinHostPort(addr, imap.Port())
	}
	if err := h.copyNextHop(old.Addr, moved.Addr); err != nil {
		return err
	}
	if err := h.changeDatabase(ops.CopySet, moved); err != nil {
		return err
	}
	for i := range h.Database.Copies {
		if c := &h.Database.Copies[i]; c.Name == moved.Name {
			c.Copy = moved
		}
	}

	// The old member stays in the boundary until the new one joins, but its address must lose all access now.
	i := slices.IndexFunc(h.status.Members, func(m api.MemberInfo) bool { return m.ID == lost.ID })
	h.status.Members[i].Address = net.JoinHostPort(addr, usualClusterPort)

	// If the lost server has handed its users over, they must not return to a new server that the administrator has not tried.
	if h.Database.Designated != "" {
		route, order := "/v1/databases/"+url.PathEscape(h.Database.Name)+"/activate", &api.ActivateOrder{Copy: h.Servers.Self().Copy}
		if err := h.changeBoundary("keep users on this server", route, order); err != nil {
			return err
		}
	}

	// A planned switch may have suspended the old copy. The new one needs no suspension, once it counts as empty.
	if err := h.reportEmpty(other); err != nil || old.Suspended == nil {
		return err
	}
	return h.changeDatabase(ops.ResumeActivation, api.Copy{Name: other.Copy})
}

// isReplacing reports whether the command replaces the other server. Users and senders then have only this one.
func (h *host) isReplacing() bool { return len(h.formerAddrs) > 0 }

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}
