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

// The usual site has two equal servers and a witness, and its administrator should not have to choose ports or names. This
// file installs such a site in three steps:
//
//  1. Init creates the boundary on the first server, and prints a token for each other host. It changes no other program.
//  2. Join adds the witness, and then the second server, which it also connects.
//  3. Connect pairs and connects the first server. Only this step interrupts the site's users.
//
// Each step can be repeated after a failure, because hostconfig.HostFile keeps the work that is still to do.

// The names and ports of such a site.
const (
	usualDatabase         = "DB1"
	firstCopy, secondCopy = "a", "b"

	usualSMTPPort    = 2525
	usualClusterPort = "8025"
)

// SyncIdentityDir is the usual directory for the certificate of the synchronization.
const SyncIdentityDir = "/var/lib/mailraft-dovecot"

// Init creates a boundary on the server that has the mail, and prints the tokens for the two other hosts. second is the
// address of the second server.
func Init(ctx context.Context, o Options, second string) error {
	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	if hostconfig.IsConnected() {
		return errors.New(`this server is already set up; run "mailraft host connect" to repair its configuration, ` +
			`or "mailraft host replace" to replace the other server`)
	}
	if earlier := h.saved.Pairing; earlier != nil && !earlier.AddsDatabase {
		return errors.New(`this server has already started joining a cluster; rerun "mailraft host join", or ` + beginAgain)
	}

	own, err := findOwnAddress(second)
	if err != nil {
		return err
	}
	if err := h.readDovecot(); err != nil {
		return err
	}

	// A repeated command keeps the secret, because the second server may have it already.
	todo := h.newPairing()
	if earlier := h.saved.Pairing; earlier != nil && !h.setup.HasOwnSecret {
		todo.Secret = earlier.Secret
	}
	todo.IsDriver, todo.AddsDatabase = true, true
	h.saved.Pairing, h.saved.Database = todo, usualDatabase
	h.saved.Servers = hostconfig.Servers{{Copy: firstCopy, Addr: own}, {Copy: secondCopy, Addr: second}}
	h.chooseSMTPPort()

	parameters, unread := h.chooseParameters()
	if err := reportPreflight(h.checkServer(), unread, checkNetwork(todo.Consents, own, second), h.checkMemberPorts()); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if err := h.save(); err != nil {
		return err
	}
	if err := h.createMember(MemberOptions{Address: own, SMTPListen: ":" + h.SMTPPort, Parameters: parameters}); err != nil {
		return err
	}
	return runSteps(h.readMember, h.readStatus, h.revokeTokens, h.inviteHosts)
}

// chooseParameters returns the parameters of a new boundary. No later command sets them again, because
// that would override the administrator's choice.
func (h *host) chooseParameters() ([]string, error) {
	// A member dies together with its Dovecot, so no failover should wait for it.
	parameters := []string{"unresponsive-primary-timeout=10s"}
	if !h.isBehindPostfix() {
		return parameters, nil
	}

	lifetime, err := postfix.ReadLifetime(h.ctx)
	return append(parameters, "message-expiration-timeout="+mail.FormatDuration(lifetime)), err
}

// newPairing returns the pairing with the present choices for this Dovecot, and with a new secret unless the site has set one.
func (h *host) newPairing() *hostconfig.Pairing {
	todo := &hostconfig.Pairing{
		Secret:          rand.Text(),
		Consents:        slices.Clone(h.Consents),
		IsDriver:        h.isDriver,
		LMTPPort:        h.setup.LMTPPort,
		DoveadmPort:     cmp.Or(h.setup.DoveadmPort, usualDoveadmPort),
		KeepDeletedDays: h.setup.KeepDeletedDays,
	}
	if h.setup.HasOwnSecret {
		todo.Secret = h.setup.Secret
	}
	return todo
}

// chooseSMTPPort chooses the member's port for mail, unless an earlier command has done so. Some sites give 2525 to Postfix.
func (h *host) chooseSMTPPort() {
	if h.member.Values.Name != "" {
		return
	}

	port := usualSMTPPort
	for port < usualSMTPPort+10 && !isPortFree(strconv.Itoa(port)) {
		port++
	}
	h.SMTPPort = strconv.Itoa(port)
}

// inviteHosts prints the tokens for the witness and the second server, and the remaining steps.
func (h *host) inviteHosts() error {
	forWitness, err := h.createToken(api.TokenOrder{Witness: true, Lifetime: invitationLifetime})
	if err != nil {
		return err
	}
	forServer, err := h.createToken(api.TokenOrder{Lifetime: invitationLifetime})
	if err != nil {
		return err
	}

	second := h.inviteServer(forServer.Token, forServer.Address)
	second.Messages = h.countMessages()

	h.printf(`All checks passed and the cluster has been created. Postfix and Dovecot haven't been changed yet.

1. On the witness, run "mailraft host join" and paste this token:

%s

2. On %s, run "mailraft host join" and paste this token. It grants root access to both servers, so keep it secret even after use:

%s

3. On this server, run "mailraft host connect".
`, h.invite(forWitness.Token, forWitness.Address), h.saved.Servers.Peer().Addr, second)
	return nil
}

// Join makes this host the witness or the second server, whichever its token is for.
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
	invited.Pairing.Consents = append(invited.Pairing.Consents, h.Consents...)

	inviter, _, _ := net.SplitHostPort(invited.Member)
	own, err := findOwnAddress(inviter)
	if err != nil {
		return err
	}
	if !h.hasCopiedMember(invited, own) { // a copied member may never finish starting
		if err := h.awaitRestart(); err != nil {
			return err
		}
	}
	failures := errors.Join(checkNetwork(invited.Pairing.Consents, own), h.checkReachable(invited.Member), h.checkMember(invited, own))

	if boundary.IsWitnessToken(invited.Token) {
		return h.joinAsWitness(invited, own, failures)
	}
	return h.joinAsServer(invited, own, failures)
}

func (h *host) joinAsWitness(invited invitation, own string, failures error) error {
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

	if err := h.createMember(MemberOptions{Address: own, Peer: invited.Member, Token: invited.Token}); err != nil {
		return err
	}
	h.println(`This host is now the witness. Next, run "mailraft host join" on the second server.`)
	return nil
}

func (h *host) joinAsServer(invited invitation, own string, failures error) error {
	if wanted := invited.Servers.Self().Addr; own != wanted {
		return fmt.Errorf("this token is for %s, but this host's address is %s; "+
			"if this is the right host, rerun the command that printed the token with this host's address", wanted, own)
	}
	if err := h.readDovecot(); err != nil {
		return err
	}
	failures = errors.Join(failures, h.checkCurrent(invited), h.checkOrder(invited))

	h.saved.Pairing, h.saved.Database, h.saved.Servers = &invited.Pairing, invited.Database, invited.Servers
	h.SMTPPort = invited.SMTPPort

	// A replacement may have got the settings of the survivor, in which Postfix leads to mailraft already.
	// If this command is repeated, the own record stays, because the way back needs it.
	if len(h.saved.Postfix) == 0 {
		h.saved.Postfix, h.saved.AddsOriginalTo = invited.Postfix, invited.AddsOriginalTo
	}

	// Once this server has its own member, its mail is its own too. The queue
	// is listed before checkServer, which may advise starting Postfix.
	hasCopiedMember := h.hasCopiedMember(invited, own)
	if hasCopiedMember || h.member.Values.Name == "" {
		failures = errors.Join(failures, h.checkQueue(), h.checkCopiedMailboxes(invited, own))
	}
	failures = errors.Join(failures, h.checkServer())
	if !hasCopiedMember { // retiring that member frees its ports
		failures = errors.Join(failures, h.checkMemberPorts())
	}
	if err := reportPreflight(failures); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	// If this server was taken for lost, the boundary has removed the certificate of its synchronization.
	if err := errors.Join(system.RemoveAll(SyncIdentityDir), h.save()); err != nil {
		return err
	}
	member := MemberOptions{Address: own, SMTPListen: ":" + h.SMTPPort, Peer: invited.Member, Token: invited.Token}
	if err := h.createMember(member); err != nil {
		return err
	}
	if err := runSteps(h.readMember, h.readStatus, h.connect); err != nil {
		return fmt.Errorf("%w\nThis server has joined the cluster. To continue, run: mailraft host connect", err)
	}
	return nil
}

func (h *host) createMember(o MemberOptions) error {
	if name, isFromPostfix := h.findFQDN(); isFromPostfix {
		o.Hostname = name
	}

	// A clone inherits this file, which would make "host is-active" answer for the original.
	if h.member.Values.Name == "" {
		if err := system.RemoveAll(hostconfig.ActiveURLFile); err != nil {
			return err
		}
	}

	fmt.Fprintln(h.Out, "create and start the local member")
	return h.CreateMember(o)
}

// findFQDN returns this host's fully qualified name, falling back on Postfix's
// myhostname. It may be empty on a witness, which doesn't need one.
func (h *host) findFQDN() (name string, isFromPostfix bool) {
	if name, _ = program.Run(h.ctx, "", "hostname", "--fqdn"); strings.Contains(name, ".") {
		return strings.TrimSpace(name), false
	}
	name, _ = program.Run(h.ctx, "", "postconf", "-xh", "myhostname")
	return strings.TrimSpace(name), true
}

// pairDovecot gives Dovecot our settings and the secret, and saves whether this server is the driver.
func (h *host) pairDovecot() error {
	o := h.describeSetup()
	return runSteps(h.readDovecot,
		func() error { return o.apply(h.ctx, h.setup) },
		func() error { return hostconfig.WriteSync(o.Dovecot, o.Sync) },
		h.readDovecot)
}

// describeSetup returns the options with which Dovecot gets the saved pairing, or else keeps its present one.
func (h *host) describeSetup() SetupOptions {
	o := SetupOptions{Out: h.Out, Consents: h.Consents, IsDryRun: h.IsDryRun, Edit: func(*dovecot.Options) {}}
	todo := h.saved.Pairing
	if todo == nil {
		return o
	}

	own, other := h.saved.Servers.Self(), h.saved.Servers.Peer()
	o.Secret, o.Consents = todo.Secret, slices.Concat(todo.Consents, h.Consents)
	o.Edit = func(d *dovecot.Options) {
		d.LMTPPort, d.DoveadmPort, d.KeepDeletedDays = todo.LMTPPort, todo.DoveadmPort, todo.KeepDeletedDays
		if d.Listen != "" { // it may be that of the other server, if the settings were copied
			d.Listen = own.Addr
		}
	}
	if !todo.IsDriver {
		return o
	}

	members := []string{h.member.Values.Cluster.Listen}
	for _, m := range h.status.Members {
		if m.Name != h.member.Values.Name && m.State != api.MemberRetired {
			members = append(members, m.Address)
		}
	}
	o.ReadToken = h.inviteSync
	o.Sync = &hostconfig.Sync{
		Peer:        net.JoinHostPort(other.Addr, strconv.Itoa(todo.DoveadmPort)),
		Database:    h.saved.Database,
		Copy:        own.Copy,
		PeerCopy:    other.Copy,
		Members:     members,
		IdentityDir: SyncIdentityDir,
	}
	return o
}

// findOwnAddress returns the address from which this host reaches another one. It sends nothing.
func findOwnAddress(other string) (string, error) {
	addr, err := netip.ParseAddr(other)
	isCanonical := err == nil && addr.String() == other // addresses are later compared as text
	if !isCanonical || !addr.IsGlobalUnicast() {
		return "", UsageError{fmt.Errorf("invalid address %q; expected another host's IP, such as 192.0.2.12 or 2001:db8::12", other)}
	}

	route, err := system.DialWith(new(net.Dialer), context.Background(), "udp", net.JoinHostPort(other, usualClusterPort))
	if err != nil {
		return "", fmt.Errorf("no route to %s: %w", other, err)
	}
	defer route.Close()

	own := route.LocalAddr().(*net.UDPAddr).IP.String()
	if own == other {
		return "", UsageError{fmt.Errorf("%s is this host's own address; run this command on the other host", other)}
	}
	return own, nil
}

// runsMember reports whether the member of this host runs, or is starting.
func (h *host) runsMember() bool {
	pid, _ := program.Run(h.ctx, "", "systemctl", "show", "--value", "--property=MainPID", config.ServiceName)
	return strings.TrimSpace(pid) != "0"
}

// awaitRestart waits while systemd starts or stops the member of this host. systemd goes on with that after a command was
// interrupted, and the repeated command must not take the member for a stopped one.
func (h *host) awaitRestart() error {
	hasNoJob := func() (bool, error) {
		job, err := program.Run(h.ctx, "", "systemctl", "show", "--value", "--property=Job", config.ServiceName)
		return strings.TrimSpace(job) == "", err
	}
	if isDone, err := hasNoJob(); isDone || err != nil {
		return err
	}
	return h.await("systemd has started or stopped "+config.ServiceName, hasNoJob)
}
