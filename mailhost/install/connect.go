package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/member/boundary"
	"mailraft/member/config"
)

// connect implements "mailraft host connect", which routes deliveries and mail
// clients to whichever server's Dovecot is active. Afterwards, Postfix delivers
// through the members, HAProxy owns the IMAP, POP3 and ManageSieve ports, and
// the mailraft-host service replicates mailboxes and monitors everything.
// connect runs every check it can before changing anything, and can be rerun to
// repair the configuration. If there's nothing to repair, it restarts nothing.
//
// In a new cluster, "host join" calls connect on the second server, and the
// admin then runs it on the first.
func (h *host) connect() error {
	// resolvePair must come first, because the other checks use the database
	// and servers that it sets. They run even if it fails, so that the admin
	// sees every problem at once.
	if err := reportPreflight(h.resolvePair(), h.checkServer(), h.checkOtherHosts(), h.checkIMAPAddresses()); err != nil {
		return err
	}

	if isUpToDate, notes := h.isUpToDate(); isUpToDate {
		h.printf("%s", notes)
		_ = h.warnIfInstalled(h.probeRoutes()) // an up-to-date server is installed
		return h.report(result{DryRun: h.IsDryRun}, func() { h.println("This server is already connected; nothing to change.") })
	}

	// The pairing is nil once a run has succeeded. Keep it for the summary,
	// because configureServer clears it.
	pairing := h.saved.Pairing
	if pairing != nil && h.IsDryRun { // later steps can't be previewed until Dovecot has our settings
		return h.endDryRun()
	}
	// We're about to restart the member and HAProxy. Without a quorum, neither
	// could find out again which server is active, and nobody could log in.
	if h.status.Member.Leader == 0 && !h.IsDryRun {
		h.println("The cluster has no quorum, so restarting its services now would lock users out.")
		if err := h.awaitLeader(); err != nil {
			return err
		}
	}
	if err := h.configureServer(h.applyMove); err != nil {
		return fmt.Errorf("%w\nEarlier steps remain in effect and are safe to rerun", err)
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	// Probe last, so that a failure leaves the server connected and monitored.
	return errors.Join(h.report(result{Changed: true}, func() { h.printSummary(pairing) }), h.warnIfInstalled(h.probeRoutes()))
}

// configureServer makes all of connect's changes, with mailraft-host stopped
// throughout. Any given steps run first, which lets the caller switch to a
// server's new address. Postfix is changed last so that mail isn't rerouted
// until the new path is complete.
func (h *host) configureServer(steps ...func() error) error {
	// configureFirewall saves this before any service's settings are changed,
	// and finishPairing clears it.
	h.saved.IsConnecting = !h.IsDryRun

	steps = append(steps, h.replaceRevokedCertificate, h.configureFirewall)
	if pairing := h.saved.Pairing; pairing != nil {
		steps = append(steps, h.pairDovecot)
		if pairing.AddsDatabase { // only on a new cluster's first server
			steps = append(steps, h.addDatabase)
		}
	}
	steps = append(steps, h.trimSetupRules) // after pairDovecot, which may close a port

	// recordRoutes normally comes first, because connectMember needs the
	// result. But it fails unless Dovecot is listening for LMTP. If a connected
	// server has lost our Dovecot settings, moveClientPorts must first restore
	// them, and connectMember makes do with the parameters from the earlier
	// run.
	//
	// h.dovecot.Moved is saved in a file of our own, so it survives such a
	// loss.
	wasConnected := len(h.dovecot.Moved) > 0
	if wasConnected && h.checkLMTPListening() != nil {
		steps = append(steps, h.connectMember, h.moveClientPorts, h.recordRoutes, h.save)
	} else {
		steps = append(steps, h.recordRoutes, h.save, h.connectMember, h.moveClientPorts)
	}

	return h.withHostServiceStopped(append(steps, h.writeActiveURL, h.connectPostfix, h.finishPairing)...)
}

// replaceRevokedCertificate enrolls this server's replication service again if
// the cluster has revoked its certificate. That happens when the CA is rotated,
// or when this server is left out of a recovery. A certificate that the admin
// keeps in a directory of their own is left alone.
func (h *host) replaceRevokedCertificate() error {
	settings, err := hostconfig.ReadSync(doveadm.Server{})
	if err != nil || settings == nil || settings.IdentityDir != SyncIdentityDir {
		return err
	}

	// Go by the certificate rather than the client's name. The host may have
	// been renamed, or an interrupted run may have enrolled without saving it.
	clients, err := h.listClients()
	if err != nil {
		return err
	}
	serial := boundary.ClientSerial(system.Path(SyncIdentityDir))
	if slices.ContainsFunc(clients, func(c api.ClientInfo) bool { return c.HasSerial(serial) }) {
		return nil
	}
	if h.IsDryRun {
		h.noteChange(true)
		return nil
	}

	// Get the token first, so that nothing is deleted if there's no quorum.
	token, err := h.createReplicationToken()
	if err != nil {
		return err
	}
	if err := system.RemoveAll(SyncIdentityDir); err != nil {
		return err
	}
	settings.Members = []string{h.memberConfig.Values.Cluster.Listen}
	o := SetupOptions{Sync: settings, Out: h.Out, ReadToken: func() (string, error) { return token, nil }}
	return o.enrollReplicationClient(h.ctx)
}

// writeActiveURL saves the URL that "host is-active" queries. It does nothing
// on a host that isn't connected, so it must run after moveClientPorts has
// written HAProxy's configuration, which is what IsConnected checks for.
func (h *host) writeActiveURL() error {
	if h.IsDryRun || !hostconfig.IsConnected() {
		_, err := system.Stat(hostconfig.ActiveURLFile)
		h.noteChange(err != nil)
		return nil
	}
	return h.saved.WriteActiveURL(h.HTTPPort)
}

// finishPairing records that the server is connected, and clears the saved
// pairing. From then on, the secret is stored only in Dovecot's settings.
func (h *host) finishPairing() error {
	h.saved.Pairing, h.saved.IsConnecting = nil, false
	return h.save()
}

// resolvePair sets h.Database and h.Servers, and updates h.saved in memory to
// match. On success, h.Servers has exactly two entries: this host, followed by
// the other server.
//
// Once the servers' addresses have been saved, different ones reported by the
// cluster are accepted only with --confirm. The witness can modify the
// cluster's state, and must not be able to redirect users to a host of its
// choosing.
func (h *host) resolvePair() error {
	h.loadPlacement()

	// The cluster knows the pair if a database has one copy here and one on
	// another member's host.
	isInCluster, isSaved := h.HasOwnCopy && len(h.Servers) == 2, len(h.saved.Servers) == 2
	switch {
	case !isInCluster && !isSaved:
		return errors.New("no database has one copy on this host and one on another member's host; " +
			`run "mailraft host init" first, or add a database using the addresses from "mailraft boundary members"`)
	case !isInCluster && h.saved.Pairing == nil && h.confirmedAddresses() != "":
		h.useSavedPair() // for the other preflight checks
		return errors.New(`cannot confirm the move because a copy's address doesn't match its member's; ` +
			`compare "mailraft boundary members" with "mailraft database list", and first run: ` +
			"mailraft database copy set DATABASE COPY --address URL")
	case !isInCluster || h.saved.Pairing != nil:
		// While pairing, the saved servers are the admin's choice, and the
		// cluster may not have the database yet.
		h.useSavedPair()
		return nil
	}

	if isSaved {
		if err := h.acceptMove(); err != nil {
			return err
		}
	}
	h.saved.Database, h.saved.Servers = h.Database.Name, h.Servers
	return nil
}

// useSavedPair sets h.Database and h.Servers from hostconfig.HostFile. It works
// even if the database or the other member isn't in the cluster yet.
func (h *host) useSavedPair() {
	h.Database, h.Servers, h.HasOwnCopy = api.Database{Name: h.saved.Database}, h.saved.Servers, true
	if i := slices.IndexFunc(h.status.Databases, func(d api.Database) bool { return d.Name == h.saved.Database }); i >= 0 {
		h.Database = h.status.Databases[i]
	}
}

// checkOtherHosts returns an error unless the other server and the witness are
// ready for this server to be connected.
func (h *host) checkOtherHosts() error {
	pairing := h.saved.Pairing
	switch {
	case pairing == nil && h.dovecot.DoveadmPort == 0:
		return errors.New(`this Dovecot server is not part of a pair; first run "mailraft dovecot setup" with --doveadm-port or --peer`)
	case len(h.status.Members) < 3:
		return errors.New(`the cluster has fewer than three members; first run "mailraft host join" on the witness and the second server`)
	// Only a new cluster's first server goes on to test the login. It's
	// connected last, so the second server should already be listening.
	case pairing == nil || !pairing.AddsDatabase:
		return nil
	}

	// "host init" saves both servers when it sets AddsDatabase, so Peer is safe
	// to call.
	other := net.JoinHostPort(h.saved.Servers.Peer().Addr, strconv.Itoa(pairing.DoveadmPort))
	if err := logInToPeer(h.ctx, other, pairing.Secret); err != nil {
		return fmt.Errorf(`cannot log in to the second server: %w; check that "mailraft host join" succeeded there `+
			"and that its firewall allows connections from this server", err)
	}
	return nil
}

// printSummary prints what connect changed and what to do next. finished is the
// pairing that it completed, or nil.
func (h *host) printSummary(finished *hostconfig.Pairing) {
	var ports []string
	for _, p := range h.Ports {
		ports = append(ports, strconv.Itoa(p.Port))
	}

	own, other := h.Servers.Self(), h.Servers.Peer()
	h.printf("This server is connected as copy %s of %s. The other server is %s.\n\n", own.Copy, h.Database.Name, other.Addr)
	if len(h.saved.PostfixOriginals) > 0 {
		h.println("  Postfix   delivers to mailboxes through mailraft")
	}
	h.printf("  HAProxy   listens on %s and routes users to the active Dovecot\n", strings.Join(ports, ", "))
	h.printf("  Dovecot   loads mailraft's settings from %s and keeps deleted mail for %d days\n", h.dovecot.Dir, h.dovecot.KeepDeletedDays)
	h.println("  nftables  restricts access to the internal ports")
	h.printf("  systemd   runs %s, which replicates mailboxes and monitors these services\n\n", hostconfig.Service)

	switch {
	case finished == nil:
		// This was only a repair, so there's no next step.
	case len(h.Database.Copies) == 0 && !finished.AddsDatabase:
		// This is the second server. The database won't exist until the first
		// one is connected.
		h.printf("Next, run \"mailraft host connect\" on %s.\n", other.Addr)
	default:
		h.println(`The initial sync is in progress. Check "mailraft status" to see when failover is available.`)
	}
}

// withHostServiceStopped runs steps with mailraft-host stopped, because its
// watchdog would report the restarts as failures. On success, it enables and
// starts the service. If this server has a Postfix queue mirror (mirror.go), it
// also enables the unit that reconciles the queue at boot. On failure, it
// starts the service only if it was already enabled.
func (h *host) withHostServiceStopped(steps ...func() error) error {
	wasEnabled := h.isEnabled(hostconfig.Service)
	if wasEnabled {
		steps = slices.Insert(steps, 0, func() error { return h.runSystemctl("stop", hostconfig.Service) })
	}
	err := runSteps(steps...)

	h.ctx = context.WithoutCancel(h.ctx) // restart the watchdog even if we were interrupted
	switch {
	case err == nil:
		return errors.Join(
			h.enableReconcileIfMirroring(),
			h.runSystemctl("enable", hostconfig.Service),
			h.runSystemctl("restart", hostconfig.Service),
		)
	case wasEnabled:
		return errors.Join(err, h.runSystemctl("start", hostconfig.Service))
	}
	return err
}

// checkIMAPAddresses returns an error if a copy's IMAP address doesn't use a
// direct port (such as 20993 for 993). The members would otherwise reach
// HAProxy, which could route them to a different copy.
func (h *host) checkIMAPAddresses() error {
	for _, c := range h.Database.Copies {
		u, err := url.Parse(c.IMAP)
		if err != nil || c.IMAP == "" {
			continue
		}
		if port, _ := strconv.Atoi(u.Port()); port < dovecot.DirectPortOffset {
			return fmt.Errorf("the IMAP address of copy %s would point to HAProxy; add %d to its port: "+
				"mailraft database copy set %s %s --imap URL",
				c.Name, dovecot.DirectPortOffset, h.Database.Name, c.Name)
		}
	}
	return nil
}

// trustedAddrs returns the addresses that Postfix and HAProxy on either server
// connect from. A server's address must come last, because the last entry in
// h.dovecot.Proxies decides whether Dovecot listens for HAProxy on IPv4 or
// IPv6.
func (h *host) trustedAddrs() []string {
	return []string{"127.0.0.1", "::1", h.Servers.Self().Addr, h.Servers.Peer().Addr}
}

// connectMember configures the local member to relay mail for both servers'
// Postfix and to serve both servers' HAProxy health checks. It then restarts
// the member.
func (h *host) connectMember() error {
	old, smtp := h.memberConfig.Text(), h.memberConfig.Values.SMTP
	// Keep the admin's own entries, but drop the former addresses of a server
	// that has moved or is being replaced.
	addTrusted := func(list []string) []string {
		list = slices.DeleteFunc(slices.Clone(list), func(addr string) bool { return h.newAddrs[addr] != "" })
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(list, h.trustedAddrs()))))
	}

	// Serve health checks on all addresses. Relaying is only needed if Postfix
	// will deliver through the member, that is, if recordRoutes found
	// parameters to change.
	err := h.memberConfig.Set("http.listen", ":"+h.HTTPPort)
	if len(h.saved.PostfixOriginals) > 0 {
		err = errors.Join(err, h.memberConfig.SetList("smtp.relay-networks", addTrusted(smtp.RelayNetworks)),
			h.memberConfig.SetList("smtp.limits.exempt-networks", addTrusted(smtp.Limits.ExemptNetworks)))
	}
	if _, validationErr := h.memberConfig.Complete(); err != nil || validationErr != nil {
		return ConfigError{cmp.Or(err, validationErr)}
	}

	printDiff(h.Out, config.DefaultPath, old, h.memberConfig.Text())
	h.noteChange(old != h.memberConfig.Text())
	if !h.IsDryRun {
		if err := h.memberConfig.Save(); err != nil {
			return err
		}
	}
	return h.runSystemctl("restart", config.ServiceName)
}

// moveClientPorts hands the mail client ports (h.Ports) over from Dovecot to
// HAProxy, by rewriting both programs' configuration. Dovecot then listens on
// other ports, to which HAProxy forwards. If either program rejects its new
// configuration or fails to start with it, both are rolled back.
func (h *host) moveClientPorts() error {
	oldProxy, _ := system.ReadFile(hostconfig.HAProxyFile) // doesn't exist on the first run
	h.dovecot.Proxies, h.dovecot.Moved = h.trustedAddrs(), h.Ports
	plan, err := h.dovecot.Plan(h.ctx)
	if err != nil {
		return ConfigError{err}
	}

	// "haproxy -c -f" validates the new file before it's installed.
	if err := h.writeChecked(hostconfig.HAProxyFile, h.render(hostconfig.HAProxyFile), "haproxy", "-c", "-f"); err != nil {
		return err
	}
	printFileChanges(h.Out, h.dovecot, plan)
	h.noteChange(len(plan.Files) > 0)
	printNotes(h.Screen, plan)
	if !h.IsDryRun {
		if err := plan.Apply(h.ctx); err != nil {
			return errors.Join(ConfigError{err}, restoreHAProxyFile(oldProxy)) // Apply has restored Dovecot's files
		}
	}

	if err := h.runSystemctl("enable", haproxyService); err != nil {
		// Neither program has loaded its new configuration, so restoring the
		// files is enough. A restart would disconnect users for nothing.
		return errors.Join(fmt.Errorf("cannot enable HAProxy: %w", plan.Undo(err)), restoreHAProxyFile(oldProxy))
	}
	if err := h.activateClientPorts(); err != nil {
		// Users may be unable to connect at this point, so go back to the
		// configuration that worked, even after Ctrl-C.
		h.ctx = context.WithoutCancel(h.ctx)
		err = fmt.Errorf("cannot move the client ports to HAProxy: %w", plan.Undo(err))
		if len(oldProxy) > 0 {
			err = errors.Join(err, restoreHAProxyFile(oldProxy))
			return errors.Join(err, h.runSystemctl("restart", "dovecot", haproxyService))
		}

		// This was the first run, so give the ports back to Dovecot.
		err = errors.Join(err, h.runSystemctl("disable", "--now", haproxyService), restoreHAProxyFile(oldProxy))
		return errors.Join(err, h.runSystemctl("restart", "dovecot"))
	}
	return nil
}

// restoreHAProxyFile puts back HAProxy's old configuration. If old is empty, it
// removes the file, which would otherwise mark this server as connected.
func restoreHAProxyFile(old []byte) error {
	path := system.Path(hostconfig.HAProxyFile)
	if len(old) == 0 {
		return os.Remove(path)
	}
	return files.WriteFile(path, old)
}

// activateClientPorts makes Dovecot and HAProxy use their new configurations.
func (h *host) activateClientPorts() error {
	if !h.isReplacing {
		return h.runSystemctl("restart", "dovecot", haproxyService)
	}

	// With the other server gone, the quorum depends on our member, which
	// connectMember has just restarted. Wait for a new leader. A restarted
	// HAProxy can't serve users until a quorum tells it which server is active.
	hasLeader := func() (bool, error) {
		var status api.Status // don't overwrite h.status, in which "host replace" has changed the lost member's address
		err := h.Member.Get(h.ctx, "/v1/status", nil, &status)
		return status.Member.Leader != 0, err
	}
	if err := h.await("the cluster has a leader", hasLeader); err != nil {
		return err
	}

	// No ports are moving, so reloading Dovecot is enough. A restart would be
	// risky: the cluster may still be resubmitting mail after the failover.
	// We'd kill the duplicate checks that Dovecot runs during those deliveries,
	// and the mail could be stored twice.
	if err := h.runSystemctl("reload-or-restart", "dovecot"); err != nil {
		return err
	}
	return h.runSystemctl("restart", haproxyService)
}
