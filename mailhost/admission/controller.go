// Package admission implements admission control for the logins that follow a
// failover or switchover.
//
// Dovecot starts sessions in the order of their logins, even for clients that
// have since given up. Once that queue is longer than their timeout, it does
// little else. We therefore keep the queue short, and make the other clients
// wait in HAProxy, where giving up costs nothing. HAProxy polls an [Agent] for
// each server's connection limit. See DESIGN.md.
package admission

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/mailhost/doveadm"

	"github.com/hashicorp/go-hclog"
)

const (
	// windowPerCore is the number of logins that may wait in Dovecot. HAProxy
	// polls five times a second, so it also caps the rate at 80 per second.
	windowPerCore = 16
	// maxWindow keeps the queue short on a large server with slow disks.
	maxWindow = 128
	// unlimited is more connections than HAProxy can have. Zero also means no
	// limit, but wouldn't release the clients in its queue.
	unlimited = 1_000_000_000

	quietPeriod = time.Minute      // admission ends after this long without a queue
	maxDuration = 30 * time.Minute // must be below "timeout queue" in haproxy.cfg
	maxStall    = 15 * time.Second // the limit is lifted while no login has finished for this long
	// measureTimeout must be below the admission proxy's "timeout server" in
	// haproxy.cfg.
	measureTimeout = 8 * time.Second
)

// Load describes a server's queue of logins.
type Load struct {
	Waiting int // see [doveadm.CountWaitingLogins]
	Cores   int
}

func (l Load) window() int { return min(l.Cores*windowPerCore, maxWindow) }

// A Source measures one server's load. It must return once ctx is done. A
// Controller never calls it concurrently.
type Source func(ctx context.Context) (Load, error)

// proxyState is what the local HAProxy knows about a server.
type proxyState struct {
	isUp        bool // false while the server is passive
	connections int  // including those that are idle or logged in
	queued      int  // clients waiting in HAProxy
}

// A Controller decides how many connections the local HAProxy may have to one
// server. Set its exported fields before use.
type Controller struct {
	Measure Source
	Logger  hclog.Logger

	controlledAt atomic.Pointer[time.Time] // see IsInControl

	mu         sync.Mutex
	wasPassive bool
	startedAt  time.Time // zero outside admission
	busyAt     time.Time // when we last saw a queue in HAProxy or Dovecot
	progressAt time.Time // when a login last finished, or nobody was being held
	waiting    int       // the previous Load.Waiting
}

// IsInControl reports whether admission is under way and is keeping Dovecot's
// queue moving and near the window. Such a queue is no cause for alarm.
func (c *Controller) IsInControl() bool {
	at := c.controlledAt.Load()
	return at != nil && time.Since(*at) < maxStall
}

// decideLimit returns the server's connection limit until the next poll.
func (c *Controller) decideLimit(ctx context.Context, proxy proxyState) int {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch now := time.Now(); {
	case !proxy.isUp:
		// The limit must already be in place when the server is activated,
		// because HAProxy then releases all the connections that it has held.
		c.wasPassive, c.startedAt = true, time.Time{}
		return windowPerCore
	case c.wasPassive:
		c.wasPassive, c.startedAt, c.busyAt, c.progressAt, c.waiting = false, now, now, now, 0
		c.Logger.Info("started admitting mail clients as fast as they can log in")
	case c.startedAt.IsZero():
		return unlimited
	}

	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	load, err := c.Measure(ctx)
	if err != nil {
		c.Logger.Warn("cannot count waiting logins, letting all mail clients in", "error", err)
		c.startedAt = time.Time{}
		return unlimited
	}
	return c.applyLoad(proxy, load, time.Now())
}

// applyLoad is decideLimit during admission.
func (c *Controller) applyLoad(proxy proxyState, load Load, now time.Time) int {
	// Dovecot's queue counts too, because the crowd may be entering through the
	// other server's HAProxy.
	if proxy.queued > 0 || load.Waiting >= doveadm.LoginQueueThreshold {
		c.busyAt = now
	}
	if now.Sub(c.busyAt) >= quietPeriod || now.Sub(c.startedAt) >= maxDuration {
		c.Logger.Info("stopped limiting mail clients", "after", now.Sub(c.startedAt).Round(time.Second), "queued", proxy.queued)
		c.startedAt = time.Time{}
		return unlimited
	}

	// Lifting the limit empties HAProxy's queue, so only a finished login can
	// end a stall.
	hasLoginFinished := load.Waiting < c.waiting
	if hasLoginFinished || proxy.queued == 0 && now.Sub(c.progressAt) < maxStall {
		c.progressAt = now
	}
	c.waiting = load.Waiting
	if now.Sub(c.progressAt) >= maxStall {
		return unlimited
	}

	// Clients only count once they've authenticated, so the queue can overshoot.
	const maxOvershoot = 8
	if hasLoginFinished && load.Waiting <= maxOvershoot*load.window() {
		c.controlledAt.Store(&now)
	}
	return max(proxy.connections+load.window()-load.Waiting, 1) // zero would mean no limit
}
