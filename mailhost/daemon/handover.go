package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail/ops"
	"mailraft/internal/program"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hook"
	"mailraft/mailhost/hostconfig"
)

// This file moves users off a server before it reboots, and back again
// afterward.
//
// To the other hosts, a reboot would look like a crash, leaving users waiting
// for a failover and missing their latest changes. Instead, the server
// announces its shutdown and requests a handover, which is a switchover to the
// other server. Once it has booted, it requests a failback, which is a
// switchover in the opposite direction. The cluster members decide whether to
// grant each request.

// A handover is canceled after handoverTimeout, unless it has made progress in
// the last stallTimeout.
const handoverTimeout, stallTimeout = 22 * time.Second, 10 * time.Second

// These must add up to less than TimeoutStopSec in mailraft-handover.service.
const (
	keepalivedTimeout = 3 * time.Second
	// maxHandoverTime covers the members' limits for both phases of the switchover.
	maxHandoverTime = 140 * time.Second
	// lingerTime gives HAProxy and the replication service time to see the new
	// roles, since the cluster may lose its quorum when this host goes down.
	lingerTime = 2 * time.Second
)

// HandOver moves users to the other server if this host is shutting down, and
// otherwise does nothing. It returns an error if the request fails or times
// out. A switchover that the cluster chooses to skip is only logged.
//
// Only o.Member, o.Dovecot and o.Logger are used.
func HandOver(ctx context.Context, o Options) error {
	// Without "host connect", runFailback doesn't run, so nothing would tell
	// the cluster that we're back.
	if !hostconfig.IsConnected() {
		return nil
	}

	// We're called whenever mailraft-handover.service stops, which an admin or
	// an upgrade can also cause, so check for a real shutdown. Ignore the
	// error: systemctl fails in every state but "running".
	if state, _ := program.Run(ctx, "" /* input */, "systemctl", "is-system-running"); strings.TrimSpace(state) != "stopping" {
		return nil
	}

	releaseAddress(ctx)

	// Announce the shutdown first, so that the cluster won't move users to this
	// server, then ask it to move away any who are here.
	began := time.Now()
	handoverCtx, cancel := context.WithTimeout(ctx, maxHandoverTime)
	defer cancel()
	go cancelOnStall(handoverCtx, cancel, o.locateProgressFile)

	change, err := o.requestHostOp(handoverCtx, ops.Shutdown, "" /* reason */)
	if err == nil {
		change, err = o.requestHostOp(handoverCtx, ops.Handover, "server shutdown")
	}
	if err != nil && handoverCtx.Err() != nil { // report our own timeout rather than an unresponsive member
		err = fmt.Errorf("switchover timed out after %s", time.Since(began).Round(time.Second))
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

// cancelOnStall calls cancel once handoverTimeout has passed and the file that
// locate returns hasn't been modified for stallTimeout. It returns when ctx is
// done. The timer is independent of our reads, which could hang on a bad disk.
func cancelOnStall(ctx context.Context, cancel func(), locate func(context.Context) string) {
	deadline := time.Now().Add(handoverTimeout)
	timer := time.AfterFunc(handoverTimeout, cancel)
	defer timer.Stop()

	path := locate(ctx)
	modifiedAt := func() time.Time {
		if info, err := os.Stat(path); err == nil {
			return info.ModTime()
		}
		return time.Time{}
	}

	for previous := modifiedAt(); await.Sleep(ctx, time.Second); {
		if current := modifiedAt(); !current.Equal(previous) {
			previous = current
			timer.Reset(max(stallTimeout, time.Until(deadline)))
		}
	}
}

// locateProgressFile returns the path of hook.ProgressFile, or "" on error.
func (o Options) locateProgressFile(ctx context.Context) string {
	layout, err := dovecot.ReadLayout(ctx, o.Dovecot)
	if err != nil {
		return ""
	}
	return filepath.Join(layout.StateDir, hook.ProgressFile)
}

// releaseAddress stops keepalived to release the floating IP address, so that
// mail clients reconnect to the other server's HAProxy.
func releaseAddress(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, keepalivedTimeout)
	defer cancel()

	// Without --job-mode, systemd would wait for our own unit to stop first.
	// Ignore errors, since keepalived may not be installed.
	_, _ = program.Run(ctx, "" /* input */, "systemctl", "stop", "--job-mode=ignore-dependencies", "keepalived")
}

// Intervals between failback requests.
const (
	failbackInterval = 3 * time.Second
	// idleInterval applies when there's nothing to fail back. We still poll,
	// because the cluster may move the users away later if Dovecot fails to
	// start after the boot.
	idleInterval = time.Minute
)

// runFailback announces that this host has booted, then polls until ctx is
// done, requesting a failback whenever a reboot has left users on the other
// server. It also runs when only the daemon has restarted, which is harmless
// because the cluster ignores a boot that doesn't follow an announced shutdown.
func (o Options) runFailback(ctx context.Context) {
	for { // retry, since the cluster can take minutes to reach a quorum
		if _, err := o.requestHostOp(ctx, ops.Boot, "" /* reason */); err == nil || !await.Sleep(ctx, time.Second) {
			break
		}
	}

	for ctx.Err() == nil {
		change, err := o.requestHostOp(ctx, ops.Failback, "server startup")

		// Only log the results of actual switchover attempts. Anything that
		// prevents an attempt is already shown in the cluster's status.
		//
		// A Forceable problem means that the switchover was aborted because its
		// catch-up or final sync didn't succeed. We never force it, since that
		// would leave changes behind. change.Count is the number of databases
		// moved back. change.Items also lists those that can't move yet, so
		// it's empty if there's nothing to do.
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

// requestHostOp asks the cluster to apply op to the database copies on this
// host. op is ops.Shutdown, ops.Handover, ops.Boot or ops.Failback.
func (o Options) requestHostOp(ctx context.Context, op ops.Op, reason string) (change api.Change, err error) {
	// The API identifies a mailbox server by the host in its copy's URL.
	place, _, err := o.queryPlace(ctx)
	if err != nil {
		return change, err
	}
	host := place.Database.LookupCopy(place.Servers.Self().Copy).Addr.Hostname()

	req := api.HostRequest{Reason: reason}
	err = o.Member.Post(ctx, "/v1/mailbox-hosts/"+url.PathEscape(host)+"/"+string(op), nil /* query */, req, &change)
	return change, err
}
