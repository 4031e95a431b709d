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
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/member/config"
)

// connect leads mail and mail programs to the active Dovecot. It first checks all that it can.
func (h *host) connect() error {
	// findPair must be the first argument, because the checks read the database and the servers that it sets.
	if err := reportPreflight(h.findPair(), h.checkServer(), h.checkOtherHosts(), h.checkIMAPAddresses()); err != nil {
		return err
	}

	// A Pairing is the work on Dovecot that "host init" or "host join" has left for connect. It is nil once that is done.
	todo := h.saved.Pairing
	if todo != nil && h.IsDryRun { // the later steps need a Dovecot that has our settings
		return h.endDryRun()
	}
	if err := h.changeServer(); err != nil {
		return fmt.Errorf("%w\nEarlier steps remain in effect and are safe to rerun", err)
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	h.printSummary(todo)
	return nil
}

// changeServer makes the changes of connect. Postfix is changed last, so that mail takes the new way only when that is complete.
// The service is stopped meanwhile, also during the given first steps.
func (h *host) changeServer(steps ...func() error) error {
	steps = append(steps, h.protect)
	if todo := h.saved.Pairing; todo != nil {
		steps = append(steps, h.pairDovecot)
		if todo.AddsDatabase { // only on the first server of a new boundary
			steps = append(steps, h.addDatabase)
		}
	}

	// Both lists have the same steps. findTransports usually comes first, because connectMember reads the settings that it finds.
	// But it needs Dovecot's LMTP port. If Dovecot has lost the settings of an earlier run, connectUsers must first restore them.
	wasConnected := len(h.setup.Moved) > 0
	if wasConnected && h.reachLMTP() != nil {
		steps = append(steps, h.connectMember, h.connectUsers, h.findTransports, h.save)
	} else {
		steps = append(steps, h.findTransports, h.save, h.connectMember, h.connectUsers)
	}

	return h.pauseService(append(steps, h.writeActiveURL, h.connectPostfix, h.endPairing)...)
}

// writeActiveURL tells "host is-active" which database copy this server has.
func (h *host) writeActiveURL() error {
	if h.IsDryRun || !hostconfig.IsConnected() {
		return nil
	}
	return h.saved.WriteActiveURL(h.HTTPPort)
}

// endPairing records that no work is left. Only Dovecot's settings keep the secret.
func (h *host) endPairing() error {
	h.saved.Pairing = nil
	return h.save()
}

// findPair sets the database and its two servers. Once they are saved, it takes other addresses from the boundary only with
// consent, because the witness can change the boundary, and must not be able to lead users to a host of its choice.
// After a success, h.Servers has exactly two entries: this host, and then the other server.
func (h *host) findPair() error {
	h.findDatabase() // sets h.Database, h.Servers and h.HasOwnCopy from the boundary

	// isNamed means that the boundary names both servers: a database has a copy here, and one on another member's host.
	isNamed, isSaved := h.HasOwnCopy && len(h.Servers) == 2, len(h.saved.Servers) == 2
	switch {
	case !isNamed && !isSaved:
		return errors.New("no database has one copy on this host and one on another member's host; " +
			`run "mailraft host init" first, or add a database using the addresses from "mailraft boundary members"`)
	case !isNamed || h.saved.Pairing != nil:
		// During a pairing, the saved pair is the administrator's choice, and the boundary may not have its database yet.
		h.findSavedPair()
		return nil
	}

	named, saved := joinAddresses(h.Servers), joinAddresses(h.saved.Servers)
	hasMoved := isSaved && named != saved
	if hasMoved && strings.Join(h.Consents, ",") != named {
		return fmt.Errorf("the cluster reports that the servers have moved from %s to %s; if you did not move them, "+
			"a member has been compromised; if you did, add --confirm %[2]s", saved, named)
	}

	h.saved.Database, h.saved.Servers = h.Database.Name, h.Servers
	return nil
}

func joinAddresses(servers hostconfig.Servers) string {
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	return strings.Join(addrs, ",")
}

// findSavedPair sets the database and its servers from hostconfig.HostFile. The boundary may lack the database, or the other member.
func (h *host) findSavedPair() {
	h.Database, h.Servers, h.HasOwnCopy = api.Database{Name: h.saved.Database}, h.saved.Servers, true
	if i := slices.IndexFunc(h.status.Databases, func(d api.Database) bool { return d.Name == h.saved.Database }); i >= 0 {
		h.Database = h.status.Databases[i]
	}
}

// checkOtherHosts returns an error if the other hosts are not ready for this server.
func (h *host) checkOtherHosts() error {
	todo := h.saved.Pairing
	switch {
	case todo == nil && h.setup.DoveadmPort == 0:
		return errors.New(`this Dovecot server is not part of a pair; first run "mailraft dovecot setup" with --doveadm-port or --peer`)
	case len(h.status.Members) < 3:
		return errors.New(`the cluster has fewer than three members; first run "mailraft host join" on the witness and the second server`)
	case todo == nil || !todo.AddsDatabase:
		return nil
	}

	// "host init" sets AddsDatabase, and saves both servers with it.
	other := net.JoinHostPort(h.saved.Servers.Peer().Addr, strconv.Itoa(todo.DoveadmPort))
	if err := logInToPeer(h.ctx, other, todo.Secret); err != nil {
		return fmt.Errorf(`cannot log in to the second server: %w; check that "mailraft host join" succeeded there `+
			"and that its firewall allows connections from this server", err)
	}
	return nil
}

// printSummary says what connect has changed, and what comes next. done is the pairing that it has finished, or nil.
func (h *host) printSummary(done *hostconfig.Pairing) {
	var ports []string
	for _, p := range h.Ports {
		ports = append(ports, strconv.Itoa(p.Port))
	}

	own, other := h.Servers.Self(), h.Servers.Peer()
	h.printf("This server is connected as copy %s of %s. The other server is %s.\n\n", own.Copy, h.Database.Name, other.Addr)
	if len(h.saved.Postfix) > 0 {
		h.println("  Postfix   delivers to mailboxes through mailraft")
	}
	h.printf("  HAProxy   listens on %s and routes users to the active Dovecot\n", strings.Join(ports, ", "))
	h.printf("  Dovecot   loads mailraft's settings from %s and keeps deleted mail for %d days\n", h.setup.Dir, h.setup.KeepDeletedDays)
	h.println("  nftables  restricts access to the internal ports")
	h.printf("  systemd   runs %s, which replicates mailboxes and monitors these services\n\n", hostconfig.Service)

	switch {
	case done == nil:
		// The command has only repaired the settings.
	case len(h.Database.Copies) == 0 && !done.AddsDatabase:
		h.printf("Next, run \"mailraft host connect\" on %s.\n", other.Addr)
	default:
		h.println(`The initial sync is in progress. Check "mailraft status" to see when failover is available.`)
	}
}

// pauseService runs steps while the service of this host is stopped, because it would report their restarts as faults. After
// a failure, it starts the service only if an earlier run has enabled it.
func (h *host) pauseService(steps ...func() error) error {
	wasEnabled := h.runProgram("systemctl", "is-enabled", hostconfig.Service) == nil
	if wasEnabled {
		steps = slices.Insert(steps, 0, func() error { return h.runSystemctl("stop", hostconfig.Service) })
	}
	err := runSteps(steps...)

	h.ctx = context.WithoutCancel(h.ctx) // an interrupted command must not leave the server unwatched
	switch {
	case err == nil:
		return errors.Join(h.enableFence(), h.runSystemctl("enable", hostconfig.Service), h.runSystemctl("restart", hostconfig.Service))
	case wasEnabled:
		return errors.Join(err, h.runSystemctl("start", hostconfig.Service))
	}
	return err
}

// checkIMAPAddresses returns an error if the members would reach HAProxy, and so perhaps another copy, when they ask a copy.
func (h *host) checkIMAPAddresses() error {
	for _, c := range h.Database.Copies {
		u, err := url.Parse(c.IMAP)
		if err != nil || c.IMAP == "" {
			continue
		}
		if port, _ := strconv.Atoi(u.Port()); port < dovecot.DirectBy {
			return fmt.Errorf("the IMAP address of copy %s would point to HAProxy; add %d to its port: "+
				"mailraft database copy set %s %s --imap URL",
				c.Name, dovecot.DirectBy, h.Database.Name, c.Name)
		}
	}
	return nil
}

// listOwnAddresses returns the addresses from which Postfix and HAProxy connect.
func (h *host) listOwnAddresses() []string {
	return []string{"127.0.0.1", "::1", h.Servers.Self().Addr, h.Servers.Peer().Addr}
}

// connectMember lets the member trust both Postfixes, and answer both HAProxies.
func (h *host) connectMember() error {
	old, smtp := h.member.Text(), h.member.Values.SMTP
	addOwn := func(list []string) []string {
		list = slices.DeleteFunc(slices.Clone(list), func(addr string) bool { return slices.Contains(h.formerAddrs, addr) })
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(list, h.listOwnAddresses()))))
	}

	err := h.member.Set("http.listen", ":"+h.HTTPPort)
	if len(h.saved.Postfix) > 0 {
		err = errors.Join(err, h.member.SetList("smtp.relay-networks", addOwn(smtp.RelayNetworks)),
			h.member.SetList("smtp.limits.exempt-networks", addOwn(smtp.Limits.ExemptNetworks)))
	}
	if _, invalid := h.member.Complete(); err != nil || invalid != nil {
		return ConfigError{cmp.Or(err, invalid)}
	}

	printDiff(h.Out, config.DefaultPath, old, h.member.Text())
	if !h.IsDryRun {
		if err := h.member.Save(); err != nil {
			return err
		}
	}
	return h.runSystemctl("restart", config.ServiceName)
}

// connectUsers gives the ports for mail programs to HAProxy. If that fails, both programs get their old settings back.
func (h *host) connectUsers() error {
	oldProxy, _ := system.ReadFile(hostconfig.HAProxyFile) // there is none at the first run
	h.setup.Proxies, h.setup.Moved = h.listOwnAddresses(), h.Ports
	plan, err := h.setup.Plan(h.ctx)
	if err != nil {
		return ConfigError{err}
	}

	if err := h.writeTemplate(hostconfig.HAProxyFile, "haproxy", "-c", "-f"); err != nil {
		return err
	}
	printFileChanges(h.Out, h.setup, plan)
	printNotes(h.Screen, plan)
	if !h.IsDryRun {
		if err := plan.Apply(h.ctx); err != nil {
			return ConfigError{err}
		}
	}

	if err := h.runSystemctl("enable", haproxyService); err != nil {
		return err
	}
	if err := h.loadUserPorts(); err != nil {
		// Users have no server now, so return to the ports that have worked.
		err = fmt.Errorf("cannot move the client ports to HAProxy: %w", plan.Undo(err))
		if len(oldProxy) > 0 {
			err = errors.Join(err, files.WriteFile(system.Path(hostconfig.HAProxyFile), oldProxy))
			return errors.Join(err, h.runSystemctl("restart", "dovecot", haproxyService))
		}

		// This was the first run, so Dovecot gets the ports back.
		err = errors.Join(err, h.runSystemctl("disable", "--now", haproxyService), os.Remove(system.Path(hostconfig.HAProxyFile)))
		return errors.Join(err, h.runSystemctl("restart", "dovecot"))
	}
	return nil
}

// loadUserPorts lets Dovecot and HAProxy use their new settings.
func (h *host) loadUserPorts() error {
	if !h.isReplacing() {
		return h.runSystemctl("restart", "dovecot", haproxyService)
	}

	// A new HAProxy serves no user until a quorum names the active server, and the survivor has just restarted its member.
	hasLeader := func() (bool, error) {
		var now api.Status // h.status must keep the new address of the other server
		err := h.Member.Get(h.ctx, "/v1/status", nil, &now)
		return now.Member.Leader != 0, err
	}
	if err := h.await("the cluster has a leader", hasLeader); err != nil {
		return err
	}

	// No port moves, so a reload suffices. A restart would kill the checks for duplicates, while a failover may still resend mail.
	if err := h.runSystemctl("reload-or-restart", "dovecot"); err != nil {
		return err
	}
	return h.runSystemctl("restart", haproxyService)
}
