package install

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/member/boundary"
	"mailraft/member/config"
)

// This file installs the standard topology of two equal servers and a witness,
// without making the admin choose any ports or names. There are three steps:
//
//  1. Init creates the cluster on the first server and prints a token for each
//     of the other hosts. It doesn't change any other program.
//  2. Join adds the witness and then the second server. It also connects that
//     server, meaning that it routes deliveries and mail clients through
//     mailraft.
//  3. Connect (host.go, connect.go) connects the first server. This is the only
//     step that interrupts users.
//
// Any step can be rerun after a failure, because the outstanding work is saved
// to disk in h.saved.Pairing.
//
// The local member gets its name when it creates or joins a cluster, so an
// empty h.memberConfig.Values.Name means that this host has no member yet.

const (
	defaultDatabase       = "DB1"
	firstCopy, secondCopy = "a", "b"

	defaultSMTPPort    = 2525
	defaultClusterPort = "8025"
	defaultHTTPPort    = "8125" // as in the packaged configuration file
)

// SyncIdentityDir is the default directory for the replication service's client
// certificate.
const SyncIdentityDir = "/var/lib/mailraft-dovecot"

// Init creates a cluster and prints the tokens that the witness and the second
// server need to [Join] it. It must be run on the server that has the existing
// mail. second is the second server's IP address.
//
// Like Join, it collects the failures of its preflight checks, so that
// reportPreflight can list them together before anything is changed.
func Init(ctx context.Context, o Options, second string) error {
	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	if hostconfig.IsConnected() {
		return errors.New(`this server is already set up; run "mailraft host connect" to repair its configuration, ` +
			`or "mailraft host replace" to replace the other server`)
	}
	// Only Init sets AddsDatabase, so a pairing without it was left by Join.
	if earlier := h.saved.Pairing; earlier != nil && !earlier.AddsDatabase {
		return errors.New(`this server has already started joining a cluster; rerun "mailraft host join", or ` + startOverHint)
	}

	own, err := localAddrFor(second)
	if err != nil {
		return err
	}
	if err := h.loadDovecot(); err != nil {
		return err
	}

	// Keep the secret from an earlier run, because the second server may
	// already have it. The exception is if the admin has set Dovecot's
	// doveadm_password, which always serves as the secret.
	pairing := h.newPairing()
	if earlier := h.saved.Pairing; earlier != nil && !h.dovecot.HasSiteSecret {
		pairing.Secret = earlier.Secret
	}
	// The first server runs replication, and will add the mailbox database to
	// the cluster when it's connected.
	pairing.IsDriver, pairing.AddsDatabase = true, true
	h.saved.Pairing, h.saved.Database = pairing, defaultDatabase
	h.saved.Servers = hostconfig.Servers{{Copy: firstCopy, Addr: own}, {Copy: secondCopy, Addr: second}}
	h.chooseSMTPPort()

	parameters, postfixErr := h.initialParameters()
	if err := reportPreflight(
		h.checkServer(), postfixErr, checkNetwork(pairing.Confirmations, own, second), h.checkMemberPorts(),
	); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if err := h.save(); err != nil {
		return err
	}
	if err := h.setUpMember(MemberOptions{Address: own, SMTPListen: ":" + h.SMTPPort, Parameters: parameters}); err != nil {
		return err
	}
	// Revoke any unused tokens from an earlier run before printing new ones.
	return runSteps(h.loadMemberConfig, h.refreshStatus, h.revokeUnusedMemberTokens, h.printInvitations)
}

// initialParameters returns the parameters for a new cluster. Later commands
// never set them again, since that would override the admin's changes.
func (h *host) initialParameters() ([]string, error) {
	// After a failover, mail is resubmitted from the member that accepted it,
	// or from another member once this timeout expires. Here a member goes down
	// together with its Dovecot, so it's not worth waiting long.
	parameters := []string{"unresponsive-primary-timeout=10s"}
	if !h.isBehindPostfix() {
		return parameters, nil
	}

	// Retry undeliverable mail for as long as Postfix would have.
	lifetime, err := postfix.ReadQueueLifetime(h.ctx)
	return append(parameters, "message-expiration-timeout="+mail.FormatDuration(lifetime)), err
}

// newPairing returns a pairing for this server, based on its current Dovecot
// options and whether it's already the driver, which matters when [Replace]
// calls it. It includes the risks that the admin has accepted with --confirm,
// so that they apply to both servers. It generates a new secret unless the
// admin has set doveadm_password.
func (h *host) newPairing() *hostconfig.Pairing {
	pairing := &hostconfig.Pairing{
		Secret:          rand.Text(),
		Confirmations:   slices.Clone(h.Confirmations),
		IsDriver:        h.isDriver,
		LMTPPort:        h.dovecot.LMTPPort,
		DoveadmPort:     cmp.Or(h.dovecot.DoveadmPort, defaultDoveadmPort),
		KeepDeletedDays: h.dovecot.KeepDeletedDays,
	}
	if h.dovecot.HasSiteSecret {
		pairing.Secret = h.dovecot.Secret
	}
	return pairing
}

// chooseSMTPPort sets h.SMTPPort, the port on which a new member will accept
// mail. An existing member keeps the port from its configuration. Some sites
// already use 2525 for Postfix, so we try the next few ports too. If they're
// all taken, checkMemberPorts reports it.
func (h *host) chooseSMTPPort() {
	if h.memberConfig.Values.Name != "" {
		return
	}

	port := defaultSMTPPort
	for port < defaultSMTPPort+10 && !isPortFree(strconv.Itoa(port)) {
		port++
	}
	h.SMTPPort = strconv.Itoa(port)
}

// printInvitations prints the tokens for the witness and the second server, along
// with the remaining steps.
func (h *host) printInvitations() error {
	forWitness, err := h.createToken(api.TokenRequest{Witness: true, TTL: invitationLifetime})
	if err != nil {
		return err
	}
	forServer, err := h.createToken(api.TokenRequest{TTL: invitationLifetime})
	if err != nil {
		return err
	}

	serverInvitation := h.newServerInvitation(forServer.Token, forServer.Address)
	// The second server compares this with its own count, to detect that Init
	// was run on the wrong server.
	serverInvitation.InboxMessages = h.countInboxMessages()

	tokens := result{
		Changed:      true,
		WitnessToken: h.newInvitation(forWitness.Token, forWitness.Address).String(),
		ServerToken:  serverInvitation.String(),
	}
	const instructions = `All checks passed and the cluster has been created. Postfix and Dovecot haven't been changed yet.

1. On the witness, run "mailraft host join" and paste this token:

%s

2. On %s, run "mailraft host join" and paste this token. It grants root access to both servers, so keep it secret even after use:

%s

3. On this server, run "mailraft host connect".
`
	return h.report(tokens, func() { h.printf(instructions, tokens.WitnessToken, h.saved.Servers.Peer().Addr, tokens.ServerToken) })
}

// Join adds this host to the cluster as either the witness or the second
// server, depending on the token from o.ReadToken. A server is also connected,
// as by [Connect].
func Join(ctx context.Context, o Options) error {
	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}

	text, err := h.ReadToken()
	if err != nil {
		return err
	}
	invited, err := parseInvitation(text)
	if err != nil {
		return UsageError{err}
	}
	// A witness's invitation has a pairing too, but it only holds confirmations.
	invited.Pairing.Confirmations = append(invited.Pairing.Confirmations, h.Confirmations...)

	inviter, _, _ := net.SplitHostPort(invited.MemberAddr)
	own, err := localAddrFor(inviter)
	if err != nil {
		return err
	}
	// A host that was cloned from another one's disk has that host's member,
	// which may never finish starting, so don't wait for it. checkMember
	// rejects such a host below.
	if !h.hasClonedMember(invited, own) {
		if err := h.awaitMemberRestart(); err != nil {
			return err
		}
	}
	failures := errors.Join(
		checkNetwork(invited.Pairing.Confirmations, own),
		h.checkReachable(invited.MemberAddr),
		h.checkMember(invited, own),
	)

	if boundary.IsWitnessToken(invited.Token) {
		return h.joinAsWitness(invited, own, failures)
	}
	return h.joinAsServer(invited, own, failures)
}

// joinAsWitness finishes [Join] on the witness. own is this host's IP address,
// and failures holds the preflight errors found so far.
func (h *host) joinAsWitness(invited invitation, own string, failures error) error {
	// The witness must not be the host that was chosen as the second server.
	// Both kinds of invitation list that server as Self.
	if own == invited.Servers.Self().Addr {
		return fmt.Errorf(`this token is for the witness, but "mailraft host init" specified %s as the second server; `+
			"paste the other token, or rerun that command with the correct address", own)
	}
	if err := reportPreflight(failures); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if err := h.setUpMember(MemberOptions{Address: own, Peer: invited.MemberAddr, Token: invited.Token}); err != nil {
		return err
	}
	h.println(`This host is now the witness. Next, run "mailraft host join" on the second server.`)
	return nil
}

// joinAsServer is like joinAsWitness, but for the second server or a
// replacement. It also connects the server.
func (h *host) joinAsServer(invited invitation, own string, failures error) error {
	if wanted := invited.Servers.Self().Addr; own != wanted {
		return fmt.Errorf("this token is for %s, but this host's address is %s; "+
			"if this is the right host, rerun the command that printed the token with this host's address", wanted, own)
	}
	if err := h.loadDovecot(); err != nil {
		return err
	}
	failures = errors.Join(failures, h.checkTokenCurrent(invited), h.checkInitRanOnRightServer(invited))

	h.saved.Pairing, h.saved.Database, h.saved.Servers = &invited.Pairing, invited.Database, invited.Servers
	h.SMTPPort = invited.SMTPPort
	h.isInstalled = h.isInstalled || invited.IsReplacement

	// A replacement may have been given the surviving server's Postfix
	// configuration, which already points to mailraft. The invitation therefore
	// carries that server's original settings, for Disconnect to restore, and
	// whether they added an X-Original-To header. These are empty in a new
	// installation, where connecting reads them from Postfix. On a rerun, keep
	// what we saved.
	if len(h.saved.PostfixOriginals) == 0 {
		h.saved.PostfixOriginals, h.saved.AddsOriginalTo = invited.PostfixOriginals, invited.AddsOriginalTo
	}

	// This server may have been built by cloning the other one's disk. Check
	// for inherited mail if it has the other server's member (isClone) or no
	// member yet. Otherwise this is a rerun, and any mail here is its own.
	//
	// Check the queue before checkServer, so that the admin reads about it
	// before any advice to start Postfix.
	isClone := h.hasClonedMember(invited, own)
	if isClone || h.memberConfig.Values.Name == "" {
		failures = errors.Join(failures, h.checkClonedQueue(), h.checkClonedMailboxes(invited, own))
	}
	failures = errors.Join(failures, h.checkServer())
	if !isClone { // a cloned member may be using the ports, but the admin has to stop it anyway
		failures = errors.Join(failures, h.checkMemberPorts())
	}
	if err := reportPreflight(failures); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if h.memberConfig.Values.Name == "" { // on a rerun, users may already have the new indexes
		if err := h.dovecot.DeleteVirtualIndexes(h.ctx, h.Screen); err != nil {
			return err
		}
	}

	// Discard any old replication certificate. If this server was declared
	// lost, the cluster has revoked it. Connecting requests a new one if this
	// server is the driver.
	if err := errors.Join(system.RemoveAll(SyncIdentityDir), h.save()); err != nil {
		return err
	}
	member := MemberOptions{Address: own, SMTPListen: ":" + h.SMTPPort, Peer: invited.MemberAddr, Token: invited.Token}
	if err := h.setUpMember(member); err != nil {
		return err
	}
	if err := runSteps(h.loadMemberConfig, h.refreshStatus, h.connect); err != nil {
		return fmt.Errorf("%w\nThis server has joined the cluster. To continue, run: mailraft host connect", err)
	}
	return nil
}

// setUpMember creates and starts the local member. It sets o.Hostname only if
// the system has no fully qualified name for the member to use by default.
func (h *host) setUpMember(o MemberOptions) error {
	if name, isFromPostfix := h.detectFQDN(); isFromPostfix {
		o.Hostname = name
	}

	// A disk clone inherits this file, which would make "host is-active" report
	// the original server's state. Remove it if this host has no member yet.
	if h.memberConfig.Values.Name == "" {
		if err := system.RemoveAll(hostconfig.ActiveURLFile); err != nil {
			return err
		}
	}

	fmt.Fprintln(h.Out, "create and start the local member")
	return h.CreateMember(o)
}

// detectFQDN returns this host's fully qualified name, falling back to
// Postfix's myhostname. It may be empty on a witness, which doesn't need one.
func (h *host) detectFQDN() (name string, isFromPostfix bool) {
	if name, _ = program.Run(h.ctx, "" /* input */, "hostname", "--fqdn"); strings.Contains(name, ".") {
		return strings.TrimSpace(name), false
	}
	name, _ = program.Run(h.ctx, "", "postconf", "-xh", "myhostname")
	return strings.TrimSpace(name), true
}

// pairDovecot applies the pairing's ports, options and secret to Dovecot. It
// also saves the replication settings on the driver, and removes them on the
// other server, where o.Sync is nil.
//
// h.dovecot is only a snapshot of Dovecot's configuration, so it's read twice:
// first so that we start from the current settings, and again so that later
// steps see our changes.
func (h *host) pairDovecot() error {
	o := h.setupOptions()
	return runSteps(h.loadDovecot,
		func() error { return o.apply(h.ctx, h.dovecot) },
		func() error { return hostconfig.WriteSync(o.Dovecot, o.Sync) },
		h.loadDovecot)
}

// setupOptions converts the saved pairing to the options that "mailraft dovecot
// setup" takes. If there is no pairing, the result leaves Dovecot's current
// options unchanged.
func (h *host) setupOptions() SetupOptions {
	o := SetupOptions{Out: h.Out, Confirmations: h.Confirmations, IsDryRun: h.IsDryRun, Edit: func(*dovecot.Options) {}}
	o.isInstalled = h.isInstalled
	pairing := h.saved.Pairing
	if pairing == nil {
		return o
	}

	own, other := h.saved.Servers.Self(), h.saved.Servers.Peer()
	o.Secret, o.Confirmations = pairing.Secret, slices.Concat(pairing.Confirmations, h.Confirmations)
	o.Edit = func(d *dovecot.Options) {
		d.LMTPPort, d.DoveadmPort, d.KeepDeletedDays = pairing.LMTPPort, pairing.DoveadmPort, pairing.KeepDeletedDays
		if d.Listen != "" { // an explicit listen address may have been copied from the other server
			d.Listen = own.Addr
		}
	}
	if !pairing.IsDriver {
		return o
	}

	// The driver also needs the replication settings. If the service has no
	// certificate yet, it's requested from the first member in the list, using
	// a token from ReadToken, so list the local member first.
	members := []string{h.memberConfig.Values.Cluster.Listen}
	for _, m := range h.status.Members {
		if m.Name != h.memberConfig.Values.Name && m.State != api.MemberRetired {
			members = append(members, m.Address)
		}
	}
	o.ReadToken = h.createReplicationToken
	o.Sync = &hostconfig.Sync{
		Peer:        net.JoinHostPort(other.Addr, strconv.Itoa(pairing.DoveadmPort)),
		Database:    h.saved.Database,
		Copy:        own.Copy,
		PeerCopy:    other.Copy,
		Members:     members,
		IdentityDir: SyncIdentityDir,
	}
	return o
}

// localAddrFor returns the source address that this host would use to reach
// other, which must be another host's IP address in canonical form. It doesn't
// send any packets.
func localAddrFor(other string) (string, error) {
	addr, err := netip.ParseAddr(other)
	isCanonical := err == nil && addr.String() == other // addresses are later compared as strings
	if !isCanonical || !addr.IsGlobalUnicast() {
		return "", UsageError{fmt.Errorf("invalid address %q; expected another host's IP, such as 192.0.2.12 or 2001:db8::12", other)}
	}

	// Connecting a UDP socket only makes the kernel choose a route and a source
	// address.
	conn, err := system.DialWith(new(net.Dialer), context.Background(), "udp", net.JoinHostPort(other, defaultClusterPort))
	if err != nil {
		return "", fmt.Errorf("no route to %s: %w", other, err)
	}
	defer conn.Close()

	own := conn.LocalAddr().(*net.UDPAddr).IP.String()
	if own == other {
		return "", UsageError{fmt.Errorf("%s is this host's own address; run this command on the other host", other)}
	}
	return own, nil
}

// isMemberRunning reports whether the local member is running or starting. It
// also returns true if systemctl gives no answer.
func (h *host) isMemberRunning() bool {
	pid, _ := program.Run(h.ctx, "", "systemctl", "show", "--value", "--property=MainPID", config.ServiceName)
	return strings.TrimSpace(pid) != "0"
}

// awaitMemberRestart waits for systemd to finish starting or stopping the local
// member. An interrupted command may have left a restart in progress, and the
// rerun must not mistake the member for a stopped one.
func (h *host) awaitMemberRestart() error {
	hasNoJob := func() (bool, error) {
		job, err := program.Run(h.ctx, "", "systemctl", "show", "--value", "--property=Job", config.ServiceName)
		return strings.TrimSpace(job) == "", err
	}
	if isDone, err := hasNoJob(); isDone || err != nil {
		return err
	}
	return h.await("systemd has started or stopped "+config.ServiceName, hasNoJob)
}
