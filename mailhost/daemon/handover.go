package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail/ops"
	"mailraft/internal/program"
	"mailraft/mailhost/hostconfig"
)

// This file moves users off a server before it reboots, and back again
// afterward.
//
// To the other hosts, a reboot would look like a crash, leaving users waiting
// for a failover and missing their latest changes. Instead, the server
// announces its shutdown and requests a switchover, then requests a failback
// once it has booted. The cluster members decide whether to move the users.

// These must add up to less than TimeoutStopSec in mailraft-handover.service.
const (
	keepalivedTimeout = 3 * time.Second
	handoverTimeout   = 22 * time.Second
	// lingerTime gives HAProxy and the replication service time to see the new
	// roles, since the cluster may lose its quorum when this host goes down.
	lingerTime = 2 * time.Second
)

// HandOver moves users to the other server if this host is shutting down, and
// otherwise does nothing. It returns an error if the request fails or times
// out. A switchover that the cluster chooses to skip is only logged.
//
// Only o.Member and o.Logger are used.
func HandOver(ctx context.Context, o Options) error {
	if !hostconfig.IsConnected() { // nothing would announce the next boot
		return nil
	}

	// The unit can also be stopped by an admin or an upgrade, so check for a
	// real shutdown. Ignore the error: systemctl fails in every state but
	// "running".
	if state, _ := program.Run(ctx, "", "systemctl", "is-system-running"); strings.TrimSpace(state) != "stopping" {
		return nil
	}

	releaseAddress(ctx)

	handoverCtx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	change, err := o.changeOwnHost(handoverCtx, ops.Shutdown, "")
	if err == nil {
		change, err = o.changeOwnHost(handoverCtx, ops.Handover, "server shutdown")
	}
	if err != nil && handoverCtx.Err() != nil { // the API client's error would blame the member
		err = fmt.Errorf("switchover timed out after %s", handoverTimeout)
	}
	if err != nil {
		return fmt.Errorf("shutting down without a switchover: %w", err)
	}

	for _, item := range change.Items {
		switch item.Action {
		case ops.Activate:
			o.Logger.Info("switchover completed", "database", item.Name, "to", item.To)
			await.Sleep(ctx, lingerTime)
		case ops.Skip:
			o.Logger.Warn("shutting down without a switchover", "database", item.Name, "reason", item.Reason)
		}
	}
	return nil
}

// releaseAddress stops keepalived to release the floating IP address, so that
// mail clients reconnect to the other server's HAProxy.
func releaseAddress(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, keepalivedTimeout)
	defer cancel()

	// Without --job-mode, systemd would wait for our own unit to stop first.
	// Ignore errors, since keepalived may not be installed.
	_, _ = program.Run(ctx, "", "systemctl", "stop", "--job-mode=ignore-dependencies", "keepalived")
}

// Intervals between failback requests.
const (
	failbackInterval = 3 * time.Second
	// idleInterval applies when there's nothing to fail back. We keep polling
	// because users can still be moved away if Dovecot fails to start after the
	// boot.
	idleInterval = time.Minute
)

// runFailback announces that this host has booted, then polls until ctx is
// done, requesting a failback whenever a reboot has left users on the other
// server.
func (o Options) runFailback(ctx context.Context) {
	for { // it can take minutes to reach a quorum
		if _, err := o.changeOwnHost(ctx, ops.Boot, ""); err == nil || !await.Sleep(ctx, time.Second) {
			break
		}
	}

	for ctx.Err() == nil {
		change, err := o.changeOwnHost(ctx, ops.Failback, "server startup")

		// Only log the results of actual switchover attempts. Anything that
		// blocks an attempt is already shown in the status.
		delay := failbackInterval
		switch problem, isProblem := errors.AsType[*api.Problem](err); {
		case isProblem && problem.Forceable:
			o.Logger.Warn("cannot fail back to this server", "error", err)
		case change.Count > 0:
			o.Logger.Info("failback to this server completed")
		case err == nil && len(change.Items) == 0:
			delay = idleInterval
		}
		await.Sleep(ctx, delay)
	}
}

// changeOwnHost asks the cluster to apply op, a shutdown or boot operation, to
// the database copies on this host.
func (o Options) changeOwnHost(ctx context.Context, op ops.Op, reason string) (change api.Change, err error) {
	place, _, err := o.queryPlace(ctx)
	if err != nil {
		return change, err
	}
	own, err := url.Parse(place.Database.LookupCopy(place.Servers.Self().Copy).Addr)
	if err != nil {
		return change, err
	}

	req := api.HostRequest{ChangeRequest: api.ChangeRequest{Reason: reason}}
	err = o.Member.Post(ctx, "/v1/mailbox-hosts/"+url.PathEscape(own.Hostname())+"/"+string(op), nil, req, &change)
	return change, err
}
