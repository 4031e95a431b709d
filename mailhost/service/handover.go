package service

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/mail/ops"
	"mailraft/internal/program"
	"mailraft/mailhost/site"
)

// To the other hosts, a reboot looks like a crash, in which users wait and miss their last changes. So a server that shuts down
// asks for a switchover, and suspends the activation of its copy until its next boot. The members decide whether users move.

// The sum of these times stays below TimeoutStopSec of mailraft-handover.service.
const (
	keepalivedTimeout = 3 * time.Second
	handoverTimeout   = 22 * time.Second
	// lingerTime lets HAProxy and the synchronization learn the new roles, because the quorum may end with this host.
	lingerTime = 2 * time.Second
)

// HandOver moves the users to the other server if this host is shutting down. It needs only the member and the logger.
func HandOver(ctx context.Context, o Options) error {
	if !site.IsConnected() { // no boot would end the suspension
		return nil
	}

	// An administrator or an update can stop the unit too. The command fails in each state but "running".
	if state, _ := program.Run(ctx, "", "systemctl", "is-system-running"); strings.TrimSpace(state) != "stopping" {
		return nil
	}

	releaseAddress(ctx)

	limited, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	change, err := o.changeOwnHost(limited, ops.Vacate, "it has shut down")
	if err != nil && limited.Err() != nil { // the client would blame the member
		err = fmt.Errorf("the switchover has not ended within %s", handoverTimeout)
	}
	if err != nil {
		return fmt.Errorf("shutting down without a handover: %w", err)
	}

	for _, item := range change.Items {
		switch item.Action {
		case ops.Activate:
			o.Logger.Info("users were handed over", "database", item.Name, "to", item.To)
			await.Sleep(ctx, lingerTime)
		case ops.Skip:
			o.Logger.Warn("shutting down without a handover", "database", item.Name, "reason", item.Reason)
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

// resumeActivation ends the suspension of the last shutdown, if there is one. It retries until the member has a quorum.
func (o Options) resumeActivation(ctx context.Context) {
	for {
		if _, err := o.changeOwnHost(ctx, ops.Resume, "it has booted"); err == nil || !await.Sleep(ctx, 2*time.Second) {
			return
		}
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

	order := api.HostOrder{Order: api.Order{Reason: reason}, Shutdown: true}
	err = o.Member.Post(ctx, "/v1/mailbox-hosts/"+url.PathEscape(own.Hostname())+"/"+string(op), nil, order, &change)
	return change, err
}
