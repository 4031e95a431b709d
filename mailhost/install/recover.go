package install

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/sshlink"
	"mailraft/member/config"
)

// This file restores service on a server that has lost both the other server
// and the witness, and with them its quorum.
//
// The lost hosts lose their access to the cluster at once. The pair's secret
// and the firewall rules stay as they are until [Replace], because a server that
// comes back needs them to learn which of its queued messages we have sent, and
// to have its mailboxes merged.

// confirmUnseeded is the --confirm value that moves users to a server that may
// be missing whole mailboxes.
const confirmUnseeded = "unseeded"

// answerTimeout is how long a lost host gets to accept a connection.
const answerTimeout = 3 * time.Second

// Recover implements "mailraft host recover". It makes the local member the
// cluster's only one, lets it accept mail on a single disk, and moves the users
// to this server. o.Confirmations must contain the cluster's name. Nothing is
// stopped unless all checks pass, and a rerun finishes an interrupted run.
func Recover(ctx context.Context, o Options) error { return runOnHost(ctx, o, (*host).recoverPair) }

func (h *host) recoverPair() error {
	if !hostconfig.IsConnected() || len(h.saved.Servers) != 2 {
		return errors.New(`this host is not one of a pair's mail servers; ` +
			`see "A pair has lost two hosts" in docs/pair/recovery.md`)
	}
	h.useSavedPair()

	// This server only appears to have lost its quorum, and a second recovery
	// would create a rival cluster.
	if h.status.Member.IsLeftOut {
		return reportPreflight(errors.New(`the cluster has already been recovered without this server; ` +
			`see "Rejoin the lost hosts" in docs/pair/recovery.md`))
	}

	// Don't suggest a confirmation while the other hosts may still be in use.
	isRecovered := h.status.Boundary.Recovery != nil && h.status.Boundary.Voters == 1
	if err := reportPreflight(h.checkOthersLost(isRecovered)); err != nil {
		return err
	}
	if err := reportPreflight(h.checkRecoveryConfirmed()); err != nil {
		return err
	}
	if h.IsDryRun {
		return h.endDryRun()
	}

	if !isRecovered {
		if err := h.recoverMember(); err != nil {
			return err
		}
	}
	// Revoke access first, so that the lost server's replication service can't
	// send reports about the copy that we're about to activate.
	if err := runSteps(h.awaitLeader, h.removeFormerClients, h.revokeUnusedMemberTokens, h.serveAlone); err != nil {
		return fmt.Errorf("%w\nThe cluster has been recovered. To restore service, rerun this command", err)
	}

	// Without a quorum, we couldn't confirm when the other server died, so its
	// mirrored mail is usually stale. That mustn't look like a failed recovery.
	if err := h.takeOverQueueIfAny(); err != nil {
		h.printf("Warning: mail from the other server's Postfix queue is waiting for \"mailraft host takeover-queue\": %v\n", err)
	}
	h.println(`This server is now serving all users, and stores their mail on a single disk. Keep the lost hosts from booting.
To rebuild the pair, see "A pair has lost two hosts" in docs/pair/recovery.md.`)
	return nil
}

// checkOthersLost returns an error if the other hosts may be in use. isRecovered
// is set if an earlier run has removed them, leaving us a quorum of our own.
func (h *host) checkOthersLost(isRecovered bool) error {
	err := h.checkOthersSilent()
	switch {
	case h.status.Member.Leader == 0 || isRecovered:
		return err
	case err != nil || h.status.Boundary.Voters == 1:
		return errors.New(`the cluster has a quorum, so there is nothing to recover; see "mailraft status"`)
	}

	// A member takes a few seconds to notice that its leader or its majority is
	// gone. Don't just go ahead, because a firewall could be blocking our probes
	// while the members' open connections still work.
	return h.awaitStatus("the local member has lost its quorum", func() bool { return h.status.Member.Leader == 0 })
}

// checkOthersSilent returns an error if another member, or one of our services
// on the other server, accepts a connection. That server's Dovecot may be
// serving users even if its member is down. Public ports don't count, since a
// replacement may already have the same address.
func (h *host) checkOthersSilent() error {
	var addrs []string
	for _, port := range []int{h.dovecot.LMTPPort, sshlink.Port{Number: h.dovecot.DoveadmPort}.LinkNumber()} {
		addrs = append(addrs, net.JoinHostPort(h.Servers.Peer().Addr, strconv.Itoa(port)))
	}
	for _, m := range h.status.Members {
		if m.Name != h.memberConfig.Values.Name && m.State != api.MemberRetired {
			addrs = append(addrs, m.Address)
		}
	}

	answered := make([]error, len(addrs))
	var probes sync.WaitGroup
	for i, addr := range addrs {
		probes.Go(func() {
			if c, err := system.Dial(h.ctx, addr, answerTimeout); err == nil {
				c.Close()
				answered[i] = fmt.Errorf("%s is still responding; start or repair mailraft there to regain a quorum, "+
					"or power that host off", hostOf(addr))
			}
		})
	}
	probes.Wait()
	return errors.Join(append(answered, h.ctx.Err())...) // a canceled probe proves nothing
}

// checkRecoveryConfirmed returns an error for each risk that the admin hasn't
// accepted with --confirm.
func (h *host) checkRecoveryConfirmed() (err error) {
	name := h.status.Boundary.Name
	if !slices.Contains(h.Confirmations, name) {
		err = fmt.Errorf("mail and changes that only the other two hosts have will be missing, and if those hosts are running "+
			"without this one, users will be split between two sets of mailboxes; make sure that both are off and cannot boot, "+
			"then add --confirm %s", strings.Join(append(slices.Clone(h.Confirmations), name), ","))
	}

	r := h.Database.LookupCopy(h.Servers.Self().Copy).Replication // nil if this server is active
	if r != nil && (r.Unseeded || r.MayBeEmpty) && !slices.Contains(h.Confirmations, confirmUnseeded) {
		err = errors.Join(err, fmt.Errorf("this server may be missing whole mailboxes, because its initial sync has not finished "+
			"or its mail disk is missing; bring the other server back if you can; to serve users from here anyway, add --confirm %s,%s",
			name, confirmUnseeded))
	}
	return err
}

// recoverMember runs "boundary recover" on the stopped member, and starts the
// member again whatever the outcome. That command needs a process of its own,
// because it drops its privileges.
func (h *host) recoverMember() error {
	self, err := system.Executable()
	if err != nil {
		return err
	}

	h.ctx = context.WithoutCancel(h.ctx) // Ctrl-C must not leave the member stopped
	h.println("stopping the local member")
	if err = h.runSystemctl("stop", config.ServiceName); err == nil {
		var report string
		report, err = program.Run(h.ctx, "" /* input */, self, "boundary", "recover", "--confirm", h.status.Boundary.Name)
		h.println(report)
	}
	return errors.Join(err, h.runSystemctl("start", config.ServiceName))
}

func (h *host) awaitLeader() error {
	return h.awaitStatus("the cluster has a leader", func() bool { return h.status.Member.Leader != 0 })
}

// serveAlone activates this server's copy, and lets the member accept mail
// without a second disk.
func (h *host) serveAlone() error {
	if err := h.requireSecondDisk(false); err != nil {
		return err
	}

	own := h.Servers.Self().Copy
	isActive := func() bool {
		h.useSavedPair()
		return h.Database.Active == own
	}
	if isActive() {
		return nil
	}

	// Force skips waiting for a last sync from the lost server.
	route := "/v1/databases/" + url.PathEscape(h.Database.Name) + "/activate"
	err := h.changeBoundary("activate copy "+own, route, &api.ActivateRequest{Copy: own, Force: true})
	if err != nil && h.refreshStatus() == nil && isActive() {
		return nil // an automatic failover came first
	}
	return err
}

// requireSecondDisk sets whether the cluster defers mail that only one member
// can store.
func (h *host) requireSecondDisk(isRequired bool) error {
	const name = "reject-message-on-shadow-failure"
	req := &api.ParameterRequest{Set: map[string]string{name: strconv.FormatBool(isRequired)}}
	return h.changeBoundary("set "+name+"="+req.Set[name], "/v1/parameters", req)
}
