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

// To the other hosts, a reboot looks like a crash, in which users wait and miss their last changes. So a server that shuts down
// announces that, and asks for a handover. After its boot, it asks for the failback. The members decide whether users move.

// The sum of these times stays below TimeoutStopSec of mailraft-handover.service.
const (
	keepalivedTimeout = 3 * time.Second
	handoverTimeout   = 22 * time.Second
	// lingerTime lets HAProxy and the synchronization learn the new roles, because the quorum may end with this host.
	lingerTime = 2 * time.Second
)

// HandOver moves the users to the other server if this host is shutting down. It needs only the member and the logger.
func HandOver(ctx context.Context, o Options) error {
	if !hostconfig.IsConnected() { // no service would announce the boot
		return nil
	}

	// An administrator or an update can stop the unit too. The command fails in each state but "running".
	if state, _ := program.Run(ctx, "", "systemctl", "is-system-running"); strings.TrimSpace(state) != "stopping" {
		return nil
	}

	releaseAddress(ctx)

	limited, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	change, err := o.changeOwnHost(limited, ops.Shutdown, "")
	if err == nil {
		change, err = o.changeOwnHost(limited, ops.Handover, "server shutdown")
	}
	if err != nil && limited.Err() != nil { // the client would blame the member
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

// releaseAddress stops keepalived, so that mail programs reconnect to the HAProxy that stays.
func releaseAddress(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, keepalivedTimeout)
	defer cancel()

	// Without the job mode, systemd would first wait for our own unit. The command fails if keepalived is not installed.
	_, _ = program.Run(ctx, "", "systemctl", "stop", "--job-mode=ignore-dependencies", "keepalived")
}

// The pauses between two requests for the failback.
const (
	failbackPause = 3 * time.Second
	// idlePause applies while the users are where they belong. They can still leave if Dovecot fails to start after the boot.
	idlePause = time.Minute
)

// reclaimUsers announces the boot, and then asks for the users whenever a reboot has left them on the other server.
func (o Options) reclaimUsers(ctx context.Context) {
	for { // the member may need minutes for a quorum
		if _, err := o.changeOwnHost(ctx, ops.Boot, ""); err == nil || !await.Sleep(ctx, time.Second) {
			break
		}
	}

	for ctx.Err() == nil {
		change, err := o.changeOwnHost(ctx, ops.Failback, "server startup")

		// The status shows each obstacle, so only the results of switchovers are logged.
		pause := failbackPause
		switch problem, isProblem := errors.AsType[*api.Problem](err); {
		case isProblem && problem.Forceable:
			o.Logger.Warn("cannot fail back to this server", "error", err)
		case change.Count > 0:
			o.Logger.Info("failback to this server completed")
		case err == nil && len(change.Items) == 0:
			pause = idlePause
		}
		await.Sleep(ctx, pause)
	}
}

// changeOwnHost applies an operation to the copies on this host, on behalf of its shutdown or its boot.
func (o Options) changeOwnHost(ctx context.Context, op ops.Op, reason string) (change api.Change, err error) {
	place, _, err := o.findPlace(ctx)
	if err != nil {
		return change, err
	}
	own, err := url.Parse(place.Database.FindCopy(place.Servers.Self().Copy).Addr)
	if err != nil {
		return change, err
	}

	order := api.HostOrder{Order: api.Order{Reason: reason}}
	err = o.Member.Post(ctx, "/v1/mailbox-hosts/"+url.PathEscape(own.Hostname())+"/"+string(op), nil, order, &change)
	return change, err
}
